package cli

import (
	"encoding/json"

	"github.com/spf13/cobra"
)

// addJSONFlag adds --json to a command that prints a list.
func addJSONFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("json", false, "print the list as a JSON array")
}

// printJSON prints a list as an array, even if the list is nil.
func printJSON[T any](cmd *cobra.Command, list []T) error {
	encoder := json.NewEncoder(cmd.OutOrStdout())
	encoder.SetIndent("", "  ")
	return encoder.Encode(append([]T{}, list...))
}
