package nft

import (
	"bytes"
	"errors"
	"fmt"
	"os"
)

// bridgeSettings make the kernel show bridged packets to the packet filter.
var bridgeSettings = []string{"/proc/sys/net/bridge/bridge-nf-call-iptables", "/proc/sys/net/bridge/bridge-nf-call-ip6tables"}

// BridgeNetfilter makes bridged packets pass through the packet filter in the calling thread's
// network namespace. Otherwise policies have no effect between pods on the same host, and replies
// from Services are lost. It loads the br_netfilter module if necessary. The error wraps
// [os.ErrNotExist] if the module could not be loaded.
func BridgeNetfilter() error {
	if _, err := os.Stat(bridgeSettings[0]); errors.Is(err, os.ErrNotExist) {
		_ = loadBridgeNetfilter() // if it fails, the loop below reports the missing module
	}
	var errs []error
	for _, path := range bridgeSettings {
		value, err := os.ReadFile(path)
		if err == nil && string(bytes.TrimSpace(value)) != "1" {
			err = os.WriteFile(path, []byte("1"), 0)
		}
		if errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("bridged packets bypass the packet filter: %w; the kernel module br_netfilter is not loaded, so run `modprobe br_netfilter` on the host", err)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
