//go:build !linux

package lists

import (
	"context"
	"errors"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// Filter enforces rules in a table of its own. It exists only on Linux.
type Filter struct{}

func NewFilter(Config) *Filter                                      { return &Filter{} }
func (*Filter) Apply(acl.Update) error                              { return errors.ErrUnsupported }
func (*Filter) Check() error                                        { return errors.ErrUnsupported }
func (*Filter) Watch(context.Context, func()) error                 { return errors.ErrUnsupported }
func (*Filter) Disconnect(func(allow.Connection) bool) (int, error) { return 0, errors.ErrUnsupported }
func (*Filter) Unlogged() uint64                                    { return 0 }
func (*Filter) Installed() bool                                     { return false }
func (*Filter) Remove() error                                       { return errors.ErrUnsupported }

// Log receives denied packets. It exists only on Linux.
type Log struct{}

func OpenLog(Config) (*Log, error)     { return nil, errors.ErrUnsupported }
func (*Log) Read() (acl.Denial, error) { return acl.Denial{}, errors.ErrUnsupported }
func (*Log) Lost() uint64              { return 0 }
func (*Log) Close() error              { return nil }

// BridgeNetfilter makes the kernel show bridged packets to the packet filter.
func BridgeNetfilter() error { return errors.ErrUnsupported }
