package lab

import (
	"os"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// SelectedKernel returns the stock kernel that OVERWEAVE_GUEST names, if any.
func SelectedKernel() (k toolbox.StockKernel, ok bool) {
	for _, k := range toolbox.StockKernels() {
		if k.Name() == os.Getenv(guestVariable) {
			return k, true
		}
	}
	return toolbox.StockKernel{}, false
}

// stockGuest returns a guest that runs a stock kernel in qemu.
func stockGuest(k toolbox.StockKernel) (Guest, error) {
	root, err := k.Tool().Path()
	if err != nil {
		return Guest{}, err
	}
	return qemuWithKernel(root)
}
