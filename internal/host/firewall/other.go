//go:build !linux

package firewall

import (
	"context"
	"errors"
	"net/netip"
)

// The files for Linux document these functions.

func Watch(context.Context, string, func()) error { return errors.ErrUnsupported }

func Ensure(Rules) (Result, error) { return Result{}, errors.ErrUnsupported }

func EnsureTunnelGuard(Rules) error { return errors.ErrUnsupported }

func Remove(string) error { return errors.ErrUnsupported }

func RemoveWeaveNetRules(string) (WeaveNetRules, error) {
	return WeaveNetRules{}, errors.ErrUnsupported
}

func Obstacles(Traffic) ([]Obstacle, error) { return nil, errors.ErrUnsupported }

func Overridden(string, netip.Prefix, bool) ([]string, error) { return nil, errors.ErrUnsupported }
