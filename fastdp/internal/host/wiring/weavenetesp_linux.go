package wiring

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/odp"
)

// The values by which Weave Net's IPsec state is recognized: section 6.1 of docs/protocol/weavenet-ipsec.md.
const (
	weaveNetMark      = 0x20000
	weaveNetAlgorithm = "rfc4106(gcm(aes))"
	weaveNetKeySize   = 36 // in bytes, with the salt
)

// endWeaveNetEncryption removes the IPsec policies and associations of Weave Net. A killed Weave Net leaves all of
// them behind, and even an orderly stop leaves the associations of earlier crashes.
//
// takingOver says that the devices are still Weave Net's. Its tunnels are then removed first, because their flows would
// otherwise send unencrypted frames. Without takingOver, only a policy of Weave Net proves that it has run here.
func endWeaveNetEncryption(takingOver bool) error {
	if prereq.CheckXFRMABI() != nil {
		return nil // this program can neither see nor remove the state
	}

	xfrm, err := netlink.NewHandle(unix.NETLINK_XFRM)
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil
	}
	if err != nil {
		return err
	}
	defer xfrm.Close()
	all, err := xfrm.XfrmPolicyList(netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	var policies, foreign []netlink.XfrmPolicy
	for _, p := range all {
		if isWeaveNetPolicy(p) {
			policies = append(policies, p)
		} else {
			foreign = append(foreign, p)
		}
	}
	if !takingOver && len(policies) == 0 {
		return nil
	}
	associations, err := xfrm.XfrmStateList(netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	associations = slices.DeleteFunc(associations, func(a netlink.XfrmState) bool {
		return !isWeaveNetAssociation(a) || slices.ContainsFunc(foreign, func(p netlink.XfrmPolicy) bool { return mayUse(p, a) })
	})
	if takingOver && len(policies)+len(associations) > 0 {
		if err := removeWeaveNetTunnels(); err != nil {
			return err
		}
	}
	var errs []error
	for _, a := range associations {
		errs = append(errs, xfrm.XfrmStateDel(&netlink.XfrmState{Src: a.Src, Dst: a.Dst, Proto: a.Proto, Spi: a.Spi}))
	}
	for _, p := range policies { // last, because they are the proof for the next attempt
		errs = append(errs, xfrm.XfrmPolicyDel(&p))
	}
	return errors.Join(errs...)
}

func removeWeaveNetTunnels() error {
	for _, datapath := range []string{namesFor(DefaultBridge).datapath, DefaultBridge} {
		err := RemoveTunnels(datapath)
		if err != nil && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, odp.ErrNotSupported) {
			return fmt.Errorf("remove the tunnels of datapath %s: %w", datapath, err)
		}
	}
	return nil
}

func isWeaveNetPolicy(p netlink.XfrmPolicy) bool {
	marked := p.Mark != nil && p.Mark.Value == weaveNetMark && p.Mark.Mask == weaveNetMark
	if !marked || p.Dir != netlink.XFRM_DIR_OUT || p.Proto != unix.IPPROTO_UDP || p.Priority != 0 || len(p.Tmpls) != 1 {
		return false
	}
	t := p.Tmpls[0]
	return t.Proto == netlink.XFRM_PROTO_ESP && t.Mode == netlink.XFRM_MODE_TRANSPORT && t.Reqid == 0 && t.Spi != 0
}

// isWeaveNetAssociation reports whether an association has the settings that Weave Net uses. IKE daemons
// always set a request ID. With extended sequence numbers, the old replay window is zero.
func isWeaveNetAssociation(a netlink.XfrmState) bool {
	plain := a.Reqid == 0 && a.Mark == nil && a.Encap == nil && a.Ifid == 0
	return plain && a.Proto == netlink.XFRM_PROTO_ESP && a.Mode == netlink.XFRM_MODE_TRANSPORT &&
		a.Aead != nil && a.Aead.Name == weaveNetAlgorithm && len(a.Aead.Key) == weaveNetKeySize && a.ReplayWindow == 0
}

// mayUse reports whether an association without a request ID can satisfy a policy.
func mayUse(p netlink.XfrmPolicy, a netlink.XfrmState) bool {
	covers := func(subnet *net.IPNet, addr net.IP) bool { return subnet == nil || subnet.Contains(addr) }
	return covers(p.Src, a.Src) && covers(p.Dst, a.Dst) && slices.ContainsFunc(p.Tmpls, func(t netlink.XfrmPolicyTmpl) bool {
		return t.Proto == a.Proto && t.Mode == a.Mode && t.Reqid == 0 && (t.Spi == 0 || t.Spi == a.Spi)
	})
}
