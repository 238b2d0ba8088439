package nsrules

import (
	"errors"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// prepareConntrack configures conntrack for our tables, and reports whether the namespace has any flows yet.
// It ignores errors, because most connections work without the settings, and /proc/sys may be read-only.
func prepareConntrack(ns *namespace.Handle, hasServices bool) (hasFlows bool) {
	hasFlows = true
	_ = ns.Do(func() error {
		hasFlows = !conntrack.Empty()

		// Conntrack does not translate a segment that it considers out of window. The client would then
		// answer that segment with a reset, which ends the connection at the backend.
		err := conntrack.BeLiberal.Set(1)

		if hasServices {
			err = errors.Join(err, extendHalfClosed())
		}
		return err
	})
	return hasFlows
}
