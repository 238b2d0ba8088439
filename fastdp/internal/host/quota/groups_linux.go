package quota

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// maxGroups is the capacity of the bridge's table. The kernel's default of 4,096 is too small for a full bridge,
// because each IPv6 address has a group of its own.
const maxGroups = 16384

const portSet = "limited"

// groupTable shares the bridge's table of multicast groups.
//
// When that table overflows, the kernel turns snooping off and floods all multicast, so no member misses traffic before
// the next check. The limits therefore begin only after an overflow.
//
// The per-port limit of Linux 6.3 (mcast_max_groups) does not prevent the overflow: a refused report
// still adds a group without members to the table, and no dump shows who caused it.
type groupTable struct {
	*limits
	filter   filter
	cfg      Config
	capacity int
	unasked  bool // snooping was off, and the query is still to be sent
}

func newGroupTable(k *Keeper) *groupTable {
	return &groupTable{
		limits: &k.groups, cfg: k.cfg, capacity: maxGroups,
		filter: filter{family: nftables.TableFamilyBridge, bridge: k.cfg.Bridge, describe: describeGroups},
	}
}

// describeGroups adds the rules that drop the membership reports of a limited port before the bridge snoops them.
func describeGroups(b *nft.Batch) {
	const chain, mldReportV1, mldReportV2 = "reports", 131, 143
	b.BaseChain(chain, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, 0)
	b.Set(nftables.Set{Name: portSet, KeyType: nftables.TypeIFName, HasTimeout: true, Timeout: lifetime})
	isLimited := nft.In(portSet, nft.InputName)
	b.Rule(chain, nft.Protocol.Is(unix.IPPROTO_IGMP), isLimited, nft.Drop())
	for _, report := range []byte{mldReportV1, mldReportV2} {
		b.Rule(chain, nft.Protocol.Is(unix.IPPROTO_ICMPV6), nft.Transport(0, 1).Is(report), isLimited, nft.Drop())
	}
}

// check enforces the shares, and turns snooping on if workloads need it. It leaves another program's bridge alone.
func (t *groupTable) check() (pause time.Duration, err error) {
	link, err := device.Lookup(t.cfg.Bridge)
	if errors.Is(err, device.ErrNoDevice) { // it is being recreated
		return recountInterval, nil
	}
	if owner, _ := link.Made(); err != nil || link.Kind != "bridge" || owner != t.cfg.Bridge {
		return recountInterval, err
	}
	bridge, err := openBridge(link.Index)
	if err == nil {
		defer bridge.Close()
		err = t.enforce(bridge)
	}
	if err != nil {
		err = fmt.Errorf("multicast groups of %s: %w", t.cfg.Bridge, err)
	}
	return recountInterval, err
}

func (t *groupTable) enforce(b bridge) error {
	snooping, capacity, err := b.snooping()
	if err != nil || capacity == 0 { // the kernel cannot snoop
		return err
	}
	if capacity < t.capacity {
		capacity = t.capacity
		if err := b.setCapacity(capacity); err != nil {
			return err
		}
	}
	if snooping && !t.filter.present && len(t.limited) == 0 {
		return t.restore(b, snooping, nil) // the last query may have failed
	}

	// Flooding harms nobody until there is a second workload.
	interfaces := t.cfg.Interfaces()
	hasNeighbour := slices.ContainsFunc(interfaces, func(i Interface) bool { return i.Workload != interfaces[0].Workload })
	if !hasNeighbour {
		return t.block(census{capacity: capacity}, interfaces)
	}

	groups, err := b.groups()
	if err != nil {
		return err
	}
	owners := ownersOfPorts(interfaces)
	c, charged := countGroups(groups, owners, capacity)
	blocked := t.block(c, interfaces) // deleting entries helps even if the kernel cannot have the filter
	remaining := len(groups)
	var victims []membership
	for w, excess := range c.excess(busyMark) {
		remaining -= excess
		victims = append(victims, slices.Concat(charged[w][:excess]...)...)
	}
	if remaining >= capacity { // the next report would turn snooping off again
		return blocked
	}
	victims = slices.DeleteFunc(victims, func(m membership) bool { return !t.limited[owners[m.port()]] })
	return errors.Join(blocked, t.restore(b, snooping, victims))
}

// countGroups takes a census, and returns the groups that count for each workload. A group counts for the member
// that has the fewest groups so far. Replicas with the same groups are therefore limited together, which is necessary
// because a slot is free only when its last member is gone.
func countGroups(groups []members, owners map[int]Workload, capacity int) (c census, charged map[Workload][]members) {
	c = census{capacity: capacity, used: map[Workload]int{}}
	charged = map[Workload][]members{}
	for _, g := range groups {
		var workloads []Workload
		for _, m := range g {
			if w, owned := owners[m.port()]; owned {
				workloads = append(workloads, w)
			}
		}
		if len(workloads) == 0 {
			c.unowned++
			continue
		}
		w := slices.MinFunc(workloads, func(a, b Workload) int { return c.used[a] - c.used[b] })
		c.used[w]++
		charged[w] = append(charged[w], g)
	}
	return c, charged
}

// restore turns snooping on and deletes memberships, in that order because the kernel refuses deletions while
// snooping is off. The bridge has not learned of the members that joined meanwhile, so restore asks for reports.
func (t *groupTable) restore(b bridge, snooping bool, victims []membership) error {
	if !snooping {
		t.unasked = true
		if err := b.startSnooping(); err != nil {
			return err
		}
		t.log.Warn("multicast snooping turned on again", "bridge", t.cfg.Bridge)
	}
	for _, m := range victims {
		if err := b.remove(m); err != nil {
			return err
		}
	}
	if !t.unasked {
		return nil
	}
	err := t.cfg.Query()
	t.unasked = err != nil
	return err
}

// block updates the limits and the filter.
func (t *groupTable) block(c census, interfaces []Interface) error {
	t.update(c, busyMark, roomyMark)
	var ports []nftables.SetElement
	for _, i := range interfaces {
		if t.limited[i.Workload] {
			name := make([]byte, unix.IFNAMSIZ)
			copy(name, i.Port)
			ports = append(ports, nftables.SetElement{Key: name})
		}
	}
	return t.filter.set(elements{portSet: ports})
}

// ownersOfPorts returns the workloads by the interface indexes of their ports.
func ownersOfPorts(interfaces []Interface) map[int]Workload {
	owners := map[int]Workload{}
	for _, i := range interfaces {
		if link, err := device.Lookup(i.Port); err == nil { // a port that is gone has no groups
			owners[link.Index] = i.Workload
		}
	}
	return owners
}
