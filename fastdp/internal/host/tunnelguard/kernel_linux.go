package tunnelguard

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Probe returns the level that the kernel supports. Below Complete, the error describes the consequence.
// A failure that proves nothing counts as support, so that it cannot remove the guard of a previous run.
func Probe() (Level, error) {
	lacks := func(parts ...nft.Expr) bool {
		err := nft.Try(parts...)
		return errors.Is(err, os.ErrNotExist) || errors.Is(err, errors.ErrUnsupported)
	}
	switch basic := slices.Concat(nft.Decrypted.Is(0), nft.WillEncrypt.Is(0), nft.Conntrack(expr.CtKeyDIRECTION, 1).Is(0)); {
	case !lacks(basic, isOurs(nft.OutboundReqID())):
		return Complete, nil
	case !lacks(basic):
		return AnyIPsec, fmt.Errorf("the IPsec policy of another VPN could divert frames into that VPN: %w", prereq.NFTXFRM.Missing())
	}

	err := fmt.Errorf("frames are sent unencrypted if another program flushes or disables the IPsec policies: "+
		"nftables with IPsec and conntrack matches: %w", errors.ErrUnsupported)
	return Unsupported, prereq.Explain(err, prereq.TunnelGuard)
}

// Read returns the ports and tunnels that a previous run has left in a table, and no Level.
func Read(table string) (r Rules, err error) {
	t := nft.NewTable(nftables.TableFamilyINet, table, 0)
	chains, err := t.Chains()
	if errors.Is(err, errors.ErrUnsupported) || err == nil && !slices.Contains(chains, chainSent) {
		return r, nil
	}
	keys := func(set string, size uint32) (list [][]byte) {
		elements, errSet := t.Elements(set)
		err = errors.Join(err, errSet)
		for _, e := range elements {
			if len(e.Key) == int(size) {
				list = append(list, e.Key)
			}
		}
		return list
	}
	for _, key := range keys(setPorts, 2) {
		r.Ports = append(r.Ports, binary.BigEndian.Uint16(key))
	}
	slices.Sort(r.Ports)
	for _, ip := range families {
		n := ip.Addr.Bytes
		for _, key := range keys(setPlain(ip), 2*n+4) {
			local, _ := netip.AddrFromSlice(key[:n])
			remote, _ := netip.AddrFromSlice(key[n : 2*n])
			r.Plain = append(r.Plain, Tunnel{local, remote, binary.BigEndian.Uint16(key[2*n:])})
		}
	}
	if err != nil {
		err = fmt.Errorf("read the guard of the tunnels: %w", err)
	}
	return r, err
}

// Blocked returns how many outgoing packets the guard has dropped since its rules were written. The
// IPsec policies come first, so the number grows only while they are not in effect.
func Blocked(table string) (packets uint64) {
	rules, _ := nft.NewTable(nftables.TableFamilyINet, table, 0).Rules(chainSent) // a missing guard has dropped nothing
	for _, rule := range rules {
		for _, e := range rule.Exprs {
			if c, ok := e.(*expr.Counter); ok {
				packets += c.Packets
			}
		}
	}
	return packets
}
