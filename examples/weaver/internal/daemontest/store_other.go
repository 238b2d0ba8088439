//go:build !linux

package daemontest

import (
	"os"
	"os/exec"
	"testing"
)

// A DescriptorStore stands in for systemd's file descriptor store, on Linux.
type DescriptorStore struct{}

// NewDescriptorStore skips the test.
func NewDescriptorStore(t *testing.T) *DescriptorStore {
	t.Skip("needs Linux")
	return nil
}

// ResolveListenPID does nothing.
func ResolveListenPID() {}

// The methods exist so that tests compile.

func (*DescriptorStore) Supervise(*exec.Cmd) {}
func (*DescriptorStore) Add(*os.File)        {}
func (*DescriptorStore) Names() []string     { return nil }
func (*DescriptorStore) Empty()              {}
