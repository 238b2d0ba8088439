package security

import (
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
)

// Gaps returns a gap for each guessable password, which is a mistake unless the user has accepted it. Such
// passwords stay in use, because other hosts may have no other password.
func Gaps(passwords [][]byte, accepted bool) (gaps []api.ProtectionGap) {
	for _, text := range protection.Guessable(passwords) {
		gaps = append(gaps, api.ProtectionGap{Text: text, Mistake: !accepted})
	}
	return gaps
}

// FileGaps is like Gaps for the permissions of the file that holds the passwords. The path may be empty.
func FileGaps(path string, accepted bool) []api.ProtectionGap {
	if err := protection.Exposure(path); err != nil {
		return []api.ProtectionGap{{Text: err.Error(), Mistake: !accepted}}
	}
	return nil
}
