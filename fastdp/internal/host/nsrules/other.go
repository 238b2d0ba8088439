//go:build !linux

package nsrules

import (
	"context"
	"errors"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func watchTables(context.Context, func(notices)) error { return errors.ErrUnsupported }

func (*Engine) watchRoutes(context.Context, func(notices)) error { return errors.ErrUnsupported }

type kernelRouting struct{}

func (*routeState) update(*namespace.Handle, routing, bool) (bool, error) {
	return false, errors.ErrUnsupported
}

func (*kernelState) writeTables(*namespace.Handle, translation, desired) (staleFlows, error) {
	return staleFlows{}, errors.ErrUnsupported
}

func readList(*namespace.Handle, Services) (*flowList, error) {
	return nil, errors.ErrUnsupported
}

func (*listHistory) deleteListed([]listedFlow, func(*conntrack.Entry) bool) (bool, error) {
	return false, errors.ErrUnsupported
}
