package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/bugreport"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
)

func newReport() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "report",
		Short: "Collect data for a bug report",
		Long: `With --archive, write this host's state, log, recent events and network configuration to a file that
you can attach to a bug report. The archive contains no passwords or keys.

Without --archive, print the daemon's report in Weave Net's format. See also "weaver status --json".`,
		Example: `  weaver report --archive --all-hosts --anonymize
  weaver report -f '{{.Router.Name}}'`,
		Args: cobra.NoArgs,
	}
	format := cmd.Flags().StringP("format", "f", "{{json .}}", "format the report with this Go template")
	archive := cmd.Flags().Bool("archive", false, "write an archive for a bug report and print its name")
	output := cmd.Flags().StringP("output", "o", "", "file name of the archive, or - for standard output (default: derived from host and time)")
	all := cmd.Flags().Bool("all-hosts", false, "with --archive, include every host in the cluster")
	anonymize := cmd.Flags().Bool("anonymize", false, "with --archive, replace all IP and MAC addresses with consistent pseudonyms")
	return withHost(cmd, func(ctx context.Context, h weave.Host, _ []string) error {
		if *archive || *output != "" || *all || *anonymize {
			return writeArchive(ctx, h.Client, *output, *all, *anonymize, cmd.OutOrStdout())
		}
		text, err := h.Report(ctx, *format)
		fmt.Fprint(cmd.OutOrStdout(), text)
		return err
	})
}

// writeArchive writes an archive. Without a daemon, it has the configuration of the host only.
func writeArchive(ctx context.Context, client *api.Client, name string, all, anonymize bool, out io.Writer) error {
	query := url.Values{}
	for key, set := range map[string]bool{"all": all, "anonymize": anonymize} {
		if set {
			query.Set(key, "yes")
		}
	}
	data, err := client.Get(ctx, "/archive?"+query.Encode())
	if errors.Is(err, api.ErrNoDaemon) {
		if anonymize {
			return fmt.Errorf("--anonymize: %w", err)
		}
		files := bugreport.Host(ctx, nil)
		files["missing.txt"] = []byte(err.Error() + "\n")
		var b bytes.Buffer
		err = bugreport.Write(&b, map[string]bugreport.Files{"host": files})
		data = b.Bytes()
	}
	if err != nil {
		return err
	}
	if name == "-" {
		_, err = escape.Raw(out).Write(data)
		return err
	}
	if name == "" {
		name = bugreport.FileName(time.Now())
	}
	if err := os.WriteFile(name, data, 0o600); err != nil { // in place: the name may be that of a device
		return err
	}
	_, err = fmt.Fprintln(out, name)
	return err
}
