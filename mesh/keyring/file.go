package keyring

import (
	"slices"

	"github.com/overweave/overweave/internal/format/passwordfile"
)

// ReadPasswords reads a [password file], which normally has one password per line and may be a
// pipe. It returns at least one password, or an error. Pass all of them to the router in the same
// order, because the router dials with the first password.
//
// [password file]: https://github.com/overweave/overweave/blob/main/docs/guides/passwords.md#the-password-file
func ReadPasswords(path string) ([]string, error) {
	c, err := passwordfile.File{Path: path}.Read()
	if err != nil {
		return nil, err
	}
	return slices.Concat(c.Listed, c.Former), nil
}
