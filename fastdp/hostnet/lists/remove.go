package lists

import (
	"errors"

	"github.com/overweave/overweave/fastdp/hostnet"
)

// Remove deletes the tables that a [Gate], or a [Filter] and a [Guard], have left in the kernel. It
// succeeds if there are no tables. If the bridge stays in use, call [Unseal] first.
func Remove(c Config) error {
	// The guard goes first, because it drops the packets that the filter has not labelled.
	err := errors.Join(NewGuard(c).Remove(), NewFilter(c).Remove())
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// Unseal prepares a Host without a [Gate] for the removal of the rules of a previous run's Gate.
//
// A Gate seals each restricted port, so that the port passes nothing without the rules. Unseal removes
// those seals at once. Otherwise [Remove] cuts the workloads off until the Host has repaired their
// ports. The ports of workloads with access rules stay sealed.
func Unseal(h *hostnet.Host, c Config) error {
	return keeperOf(h).UnsealPolicies(c.withDefaults().Table)
}
