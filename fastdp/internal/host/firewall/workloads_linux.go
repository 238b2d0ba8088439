package firewall

import (
	"errors"
	"net"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// SetWorkload replaces the workload with a name, such as that of its port. The zero Workload removes it. The rules
// change at once, but not before the first Check. Errors appear in Status, and the loop retries.
func (k *Keeper) SetWorkload(name string, w Workload) {
	pending := k.workloads.put(name, w)

	// Reading a large ruleset of another program holds mu for seconds. A host that routes for everybody need
	// not wait for that, and its next inspection settles the index.
	if !pending || !k.restricts.Load() {
		return
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	k.settleWorkloads()
}

// settleWorkloads puts the pending changes of workloads into effect. The caller holds mu.
func (k *Keeper) settleWorkloads() {
	c := k.workloads.settle()
	table := k.tables[filterKind]

	switch {
	case !k.rules.restricted() || errors.Is(table.Err(), errors.ErrUnsupported):
	case c.newKind:
		_ = table.Apply() // the table's task retries, and reports the error
	case len(c.added)+len(c.deleted) > 0:
		_ = table.Change(c.edit) // likewise
	}
}

func (c workloadChange) edit(b *nft.Batch) {
	for _, k := range c.added {
		b.Add(k.kind.setName(), nftables.SetElement{Key: []byte(k.key)})
	}
	for _, k := range c.deleted {
		b.Delete(k.kind.setName(), nftables.SetElement{Key: []byte(k.key)})
	}
}

// declare adds the set with its elements.
func (s workloadSet) declare(b *nft.Batch) {
	keyType := nftables.TypeEtherAddr
	if !s.isMAC() {
		keyType = ipVersion(s.version).Addr
	}

	b.Set(nftables.Set{Name: s.setName(), KeyType: keyType})
	for _, key := range s.keys() {
		b.Add(s.setName(), nftables.SetElement{Key: []byte(key)})
	}
}

func (s workloadSet) compile() nft.Expr {
	switch {
	case s.index == nil:
		return nil
	case s.isMAC():
		// nft names the field only after this test.
		isEthernet := nft.Meta(expr.MetaKeyIIFTYPE, 2).Is(binaryutil.NativeEndian.PutUint16(unix.ARPHRD_ETHER)...)
		return slices.Concat(isEthernet, nft.In(s.setName(), nft.Link(6, 6)))
	}

	ip := ipVersion(s.version)
	source := ip.Source
	if size := 8 * int(ip.Addr.Bytes); s.bits < size {
		source = source.Masked(net.CIDRMask(s.bits, size)...)
	}
	return nft.In(s.setName(), source)
}

// ipVersion returns IPv6 for 6, and otherwise IPv4.
func ipVersion(version int) *nft.IP {
	if version == 6 {
		return nft.IPv6
	}
	return nft.IPv4
}
