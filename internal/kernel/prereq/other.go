//go:build !linux

package prereq

import (
	"context"
	"errors"
)

// MissingNFTables returns nil, because this system fails earlier requirements.
func MissingNFTables() error { return nil }

// CheckXFRMABI returns nil, because only Linux has XFRM.
func CheckXFRMABI() error { return nil }

type prober struct{}

func startProber() prober { return prober{} }
func (prober) close()     {}

func (prober) probe(context.Context, Requirement) error {
	return errors.New("this system is not Linux")
}
