package flowlog

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/bridgenf"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// The kernel tracks connections only while some rule needs their state. The Recorder's nftables
// table has such a rule, in a chain that no packet enters. The table also has an empty chain named
// after each sysctl that the Recorder has turned on, so that revert works after a crash.
const (
	trackChain = "track"
	sysctlDir  = "/proc/sys/net/netfilter/"
	accounting = "nf_conntrack_acct"
)

// sysctls lists the settings that the Recorder turns on. Only accounting is essential; the kernel
// may lack timestamps and events.
var sysctls = []string{accounting, "nf_conntrack_timestamp", "nf_conntrack_events"}

func tableName(bridge string) string { return "overweave-flows-" + bridge }

func tableOf(bridge string) *nft.Table {
	return nft.NewTable(nftables.TableFamilyINet, tableName(bridge), 0)
}

// tracking keeps connection tracking and accounting turned on.
type tracking struct {
	mu       sync.Mutex // guards the fields below
	table    *nft.Owner
	turnedOn []string // the sysctls that this run or a killed run has changed
}

// keepTracking has a loop maintain the table in a network namespace. That must be the namespace of the calling
// thread, which also has to make all further calls.
func keepTracking(loop *repair.Loop, bridge string, netns int) *tracking {
	t := new(tracking)
	t.turnedOn, _ = tableOf(bridge).Chains() // if the chains cannot be listed, prepare fails in the same way
	t.table = nft.Keep(loop, nft.Spec{Family: nftables.TableFamilyINet, Name: tableName(bridge), NetNS: netns, Lock: &t.mu, Describe: t.describe})
	return t
}

func (t *tracking) describe(b *nft.Batch) {
	b.Chain(trackChain)
	b.Rule(trackChain, nft.Conntrack(expr.CtKeyDIRECTION, 1).Is(0))
	for _, name := range sysctls {
		if slices.Contains(t.turnedOn, name) {
			b.Chain(name)
		}
	}
}

// prepare applies the settings of conntrack that are missing.
func (t *tracking) prepare() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	var off []string
	for _, name := range sysctls {
		value, err := os.ReadFile(sysctlDir + name)
		if err != nil && name == accounting {
			return err
		}
		if string(bytes.TrimSpace(value)) != "0" {
			continue
		}
		if off = append(off, name); !slices.Contains(t.turnedOn, name) {
			t.turnedOn = append(t.turnedOn, name)
		}
	}
	if err := t.table.Apply(); err != nil {
		return err
	}
	for _, name := range off {
		if err := os.WriteFile(sysctlDir+name, []byte("1"), 0); err != nil {
			return err
		}
	}
	return nil
}

// err returns the reason why the table is not in the kernel, or nil.
func (t *tracking) err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.table.Err()
}

// revert undoes the settings of a killed run.
func revert(bridge string) error {
	chains, _ := tableOf(bridge).Chains()
	if len(chains) == 0 {
		return nil // if the chains cannot be listed, prepare has failed in the same way
	}
	return undo(bridge, chains)
}

// undo undoes prepare and the bridge's options. No loop may maintain the table any longer.
func undo(bridge string, turnedOn []string) (err error) {
	for _, name := range sysctls {
		if slices.Contains(turnedOn, name) {
			err = errors.Join(err, os.WriteFile(sysctlDir+name, []byte("0"), 0))
		}
	}
	if bridgeErr := bridgenf.Set(bridge, bridgenf.Options{}); !errors.Is(bridgeErr, unix.ENODEV) && !errors.Is(bridgeErr, unix.EOPNOTSUPP) {
		err = errors.Join(err, bridgeErr)
	}
	_, removeErr := tableOf(bridge).Remove()
	return errors.Join(err, removeErr)
}

// safeFiltering returns the options that the bridge needs for connection tracking to see the subnets.
func safeFiltering(c Config) (bridgenf.Options, error) {
	subnets := []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	if c.Subnets != nil {
		subnets = c.Subnets()
	}
	return bridgenf.Needed("recording", c.Bridge, subnets)
}
