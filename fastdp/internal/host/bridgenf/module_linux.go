package bridgenf

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// bridgeSettings make the kernel show bridged packets to the packet filter.
var bridgeSettings = []string{"/proc/sys/net/bridge/bridge-nf-call-iptables", "/proc/sys/net/bridge/bridge-nf-call-ip6tables"}

// EnableAll makes bridged packets pass through the packet filter in the calling thread's
// network namespace. It loads the br_netfilter module if necessary. The error wraps
// [os.ErrNotExist] if the module could not be loaded.
func EnableAll() error {
	if !loaded() {
		_ = loadBridgeNetfilter() // if it fails, the loop below reports the missing module
	}
	var errs []error
	for _, path := range bridgeSettings {
		value, err := os.ReadFile(path)
		if err == nil && string(bytes.TrimSpace(value)) != "1" {
			err = os.WriteFile(path, []byte("1"), 0)
		}
		if errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("bridged packets bypass the packet filter: %w; %w", err, prereq.BridgeNetfilter.Missing())
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Load loads br_netfilter unless that could cut off machines on other bridges. The module starts with the sysctls
// turned on, which subjects every bridge to the host's firewall. Container runtimes expect that, but hypervisors do not.
func Load() error {
	if loaded() {
		return nil
	}
	links, err := device.Links()
	if err != nil {
		return err
	}
	for _, bridge := range links {
		isMachine := func(port device.Link) bool { return port.Master == bridge.Index && port.Kind != "veth" }
		if owner, _ := bridge.Made(); bridge.Kind == "bridge" && owner == "" && slices.ContainsFunc(links, isMachine) {
			return notLoaded("all bridges, including " + bridge.Name + ",")
		}
	}
	if _ = loadBridgeNetfilter(); !loaded() {
		return prereq.BridgeNetfilter.Missing()
	}
	return nil
}

// notLoaded returns the error for a module that we have not tried to load, because of its effect on bridges.
func notLoaded(bridges string) error {
	return fmt.Errorf("%w (the module subjects %s to the host's firewall)", prereq.BridgeNetfilter.Missing(), bridges)
}

func loaded() bool {
	_, err := os.Stat(bridgeSettings[0])
	return !errors.Is(err, os.ErrNotExist)
}

// loadBridgeNetfilter makes the kernel load br_netfilter.
//
// A container has neither modprobe nor the host's modules, and br_netfilter has no alias by which
// the kernel would load it on demand. The kernel does run the host's modprobe for it when it first
// validates a rule with the physdev match. The transaction below contains such a rule, and deletes
// the rule's table again, so nothing ever takes effect.
func loadBridgeNetfilter() error {
	const (
		infoSize      = 72 // struct xt_physdev_info, padded to 8 bytes
		bitmaskOffset = 65
		isIn          = 0x08 // XT_PHYSDEV_OP_ISIN
	)
	info := make(xt.Unknown, infoSize)
	info[bitmaskOffset] = isIn
	return nft.Do(0, func(conn *nftables.Conn) error {
		table := conn.AddTable(&nftables.Table{Name: "overweave-modprobe", Family: nftables.TableFamilyIPv4})
		chain := conn.AddChain(&nftables.Chain{Name: "probe", Table: table})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Match{Name: "physdev", Info: &info}}})
		conn.DelTable(table)
		return nil
	})
}
