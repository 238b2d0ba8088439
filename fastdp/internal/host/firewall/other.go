//go:build !linux

package firewall

import (
	"errors"
	"log/slog"
	"net/netip"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// The files for Linux document these functions.

type Keeper struct{}

func Keep(*repair.Loop, string, func() Rules, *slog.Logger) *Keeper { return nil }
func (*Keeper) Check() error                                        { return errors.ErrUnsupported }
func (*Keeper) GuardTunnels([]uint16, []tunnelguard.Tunnel)         {}
func (*Keeper) SetWorkload(string, Workload)                        {}
func (*Keeper) SetBridgedUplink(bool)                               {}
func (*Keeper) GuardedPorts() []uint16                              { return nil }
func (*Keeper) Status() Status                                      { return Status{} }

func Remove(string) error { return errors.ErrUnsupported }

func RemoveWeaveNetRules(string) (WeaveNetRules, error) {
	return WeaveNetRules{}, errors.ErrUnsupported
}

func RemoveWeaveNetPolicy(string, ...netip.Prefix) ([]string, error) {
	return nil, errors.ErrUnsupported
}

func Obstacles(traffic.Spec) ([]traffic.Obstacle, error) { return nil, errors.ErrUnsupported }

func Overridden(string, netip.Prefix, bool) ([]string, error) { return nil, errors.ErrUnsupported }
