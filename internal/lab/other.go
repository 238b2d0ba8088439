//go:build !linux

package lab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Other systems have no network namespaces. New fails there, so most of these stubs are never
// called.

func reexec() (int, bool, error) { return 0, false, Check() }

func dieWithParent(*exec.Cmd) {}

func addBridge(*Namespace) error         { return errors.ErrUnsupported }
func loopbackUp() error                  { return errors.ErrUnsupported }
func addPort(end) error                  { return errors.ErrUnsupported }
func addVeth([2]end, int, int) error     { return errors.ErrUnsupported }
func removeDevice(end)                   {}
func addAddress(end, netip.Prefix) error { return errors.ErrUnsupported }
func setMTU(end, int) error              { return errors.ErrUnsupported }
func addBlackhole(end) error             { return errors.ErrUnsupported }
func removeBlackhole(end) error          { return errors.ErrUnsupported }

func probe(f Feature) error                         { return fmt.Errorf("%s: %w (%w)", f, ErrNoFeature, errors.ErrUnsupported) }
func QemuGuest() (Guest, error)                     { return Guest{}, errors.ErrUnsupported }
func qemuWithKernel(string, machine) (Guest, error) { return Guest{}, errors.ErrUnsupported }
func UMLGuest() (Guest, error)                      { return Guest{}, errors.ErrUnsupported }

func testMachine(toolbox.Arch) machine { return machine{} }

func startPinned(cmd *exec.Cmd) error { return cmd.Start() }

// RelaxTimers does nothing: only Linux has guests.
func RelaxTimers() error { return nil }

// Boot does nothing: only Linux has guests.
func Boot() {}

// RoomyTemp returns the default directory for temporary files.
func RoomyTemp(uint64) string { return os.TempDir() }
