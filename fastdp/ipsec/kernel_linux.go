package ipsec

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

const (
	requestTimeout = 30 * time.Second // a request may take several on a busy host
	algorithm      = "rfc4106(gcm(aes))"
	icvBits        = 128

	// replayWindow is the kernel's maximum, in packets. A fair queue such as fq_codel lets a probe overtake
	// the backlog of a bulk flow after ESP has numbered the packets, so the window must cover that backlog.
	replayWindow = 4096
)

// XFRM implements [Kernel] with the Linux IPsec subsystem, in the network namespace of the thread
// that opened it. It is safe for concurrent use.
type XFRM struct {
	requests   *netlink.Handle
	raw        *mdnetlink.Conn // for the requests that the Handle cannot encode
	events     *nlwatch.Watcher
	statistics *os.File // nil without CONFIG_XFRM_STATISTICS
}

// OpenKernel opens the IPsec subsystem in the calling thread's network namespace, which requires
// CAP_NET_ADMIN. The error wraps [errors.ErrUnsupported] if the kernel does not support IPsec, or
// if this is a 32-bit program that runs on x86, or on a 64-bit kernel that refuses such programs.
func OpenKernel() (*XFRM, error) {
	if err := prereq.CheckXFRMABI(); err != nil {
		return nil, fmt.Errorf("ipsec: %w: %w", errors.ErrUnsupported, err)
	}

	requests, err := netlink.NewHandle(unix.NETLINK_XFRM)
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil, fmt.Errorf("ipsec: %w: %w", errors.ErrUnsupported, prereq.XFRM.Missing())
	}
	if err != nil {
		return nil, fmt.Errorf("ipsec: open: %w", err)
	}
	events, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_XFRM, Groups: []uint32{nl.XFRMNLGRP_SA, nl.XFRMNLGRP_POLICY}})
	if err != nil {
		requests.Close()
		return nil, fmt.Errorf("ipsec: %w", err)
	}
	raw, err := mdnetlink.Dial(unix.NETLINK_XFRM, nil)
	if err != nil {
		requests.Close()
		return nil, errors.Join(fmt.Errorf("ipsec: open: %w", err), events.Close())
	}
	k := &XFRM{requests: requests, raw: raw, events: events}
	k.statistics, _ = os.Open("/proc/thread-self/net/xfrm_stat")
	if err := requests.SetSocketTimeout(requestTimeout); err != nil {
		return nil, errors.Join(fmt.Errorf("ipsec: open: %w", err), k.Close())
	}
	return k, nil
}

// Close stops Watch and leaves the kernel's state in place. Call it once, after all requests have
// completed.
func (k *XFRM) Close() error {
	k.requests.Close()
	_ = k.statistics.Close() // fails if it is nil
	return errors.Join(k.raw.Close(), k.events.Close())
}

// PutPolicy implements [Kernel].
func (k *XFRM) PutPolicy(p Policy) error {
	if err := k.setICMPBlock(p); err != nil {
		return err
	}
	return opError("put policy", k.requests.XfrmPolicyUpdate(xfrmPolicy(p)))
}

// DeletePolicy implements [Kernel].
func (k *XFRM) DeletePolicy(p Policy) error {
	p.owner = 0
	if err := k.setICMPBlock(p); err != nil {
		return err
	}
	return opError("delete policy", k.requests.XfrmPolicyDel(xfrmPolicy(p)))
}

// AddAssociation implements [Kernel].
func (k *XFRM) AddAssociation(a Association) error {
	x := xfrmState(a)
	x.Selector = xfrmSelector(a.Selector)
	x.Reqid, x.ESN, x.ReplayWindow = int(a.ReqID), true, replayWindow
	x.Aead = &netlink.XfrmStateAlgo{Name: algorithm, Key: a.Key[:], ICVLen: icvBits}
	return opError("add association", k.requests.XfrmStateAdd(x))
}

// DeleteAssociation implements [Kernel].
func (k *XFRM) DeleteAssociation(a Association) error {
	return opError("delete association", k.requests.XfrmStateDel(xfrmState(a)))
}

// List implements [Kernel].
func (k *XFRM) List() (policies []Policy, associations []Association, err error) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		xp, err := k.requests.XfrmPolicyList(family)
		if err != nil {
			return nil, nil, opError("list policies", err)
		}
		var ours []Policy
		for _, x := range xp {
			if p, ok := ourPolicy(x); ok {
				ours = append(ours, p)
			}
		}
		policies = append(policies, addICMPBlocks(ours, xp)...)
		xa, err := k.requests.XfrmStateList(family)
		if err != nil {
			return nil, nil, opError("list associations", err)
		}
		for _, x := range xa {
			if a, ok := ourAssociation(x); ok {
				associations = append(associations, a)
			}
		}
	}
	return policies, associations, nil
}

// Watch implements [Kernel].
func (k *XFRM) Watch(ctx context.Context, changed func(Event)) error {
	for {
		batch, err := k.events.Receive(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return opError("watch", err)
		case batch.Lost:
			return opError("watch", unix.ENOBUFS)
		}
		for _, m := range batch.Messages {
			if e, ok := parseEvent(m.Type, m.Data); ok {
				changed(e)
			}
		}
	}
}

func xfrmPolicy(p Policy) *netlink.XfrmPolicy {
	x := xfrmSelector(p.Selector)
	x.Priority = int(priorities[p.Action])
	x.Dir = netlink.XFRM_DIR_IN
	if p.Direction == Out {
		x.Dir = netlink.XFRM_DIR_OUT
	}
	switch p.Action {
	case Block:
		x.Action = netlink.XFRM_POLICY_BLOCK
	case ESP:
		x.Tmpls = []netlink.XfrmPolicyTmpl{{
			Src: ip(p.Src.Addr()), Dst: ip(p.Dst.Addr()),
			Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT, Reqid: int(p.ReqID), Spi: int(p.SPI),
		}}
	case Clear:
	}
	return x
}

func xfrmSelector(s Selector) *netlink.XfrmPolicy {
	return &netlink.XfrmPolicy{Src: ipNet(s.Src), Dst: ipNet(s.Dst), Proto: unix.IPPROTO_UDP, DstPort: int(s.Port)}
}

func xfrmState(a Association) *netlink.XfrmState {
	return &netlink.XfrmState{
		Src: ip(a.Src.Addr()), Dst: ip(a.Dst.Addr()),
		Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT, Spi: int(a.SPI),
	}
}

// ourPolicy converts a policy of the kernel; ok is false if it is not one of ours.
func ourPolicy(x netlink.XfrmPolicy) (p Policy, ok bool) {
	p.Selector, ok = selectorOf(x)
	if !ok || x.Dir != netlink.XFRM_DIR_IN && x.Dir != netlink.XFRM_DIR_OUT {
		return p, false
	}
	if x.Dir == netlink.XFRM_DIR_OUT {
		p.Direction = Out
	}
	block := x.Action == netlink.XFRM_POLICY_BLOCK
	switch {
	case x.Priority == int(priorities[Block]) && block && len(x.Tmpls) == 0:
		p.Action = Block
	case x.Priority == int(priorities[Clear]) && !block && len(x.Tmpls) == 0:
		p.Action = Clear
	case x.Priority == int(priorities[ESP]) && !block && len(x.Tmpls) == 1 && ownReqID(uint32(x.Tmpls[0].Reqid)):
		p.Action, p.ReqID, p.SPI = ESP, uint32(x.Tmpls[0].Reqid), uint32(x.Tmpls[0].Spi)
	default:
		return p, false
	}
	return p, true
}

// ourAssociation converts an association of the kernel; ok is false if it is not one of ours.
func ourAssociation(x netlink.XfrmState) (a Association, ok bool) {
	if x.Selector == nil || x.Proto != netlink.XFRM_PROTO_ESP || x.Spi == 0 || !ownReqID(uint32(x.Reqid)) {
		return a, false
	}
	a.Selector, ok = selectorOf(*x.Selector)
	if !ok || !a.Src.IsSingleIP() || !a.Dst.IsSingleIP() {
		return a, false
	}
	a.SPI, a.ReqID, a.Packets, a.Bytes = uint32(x.Spi), uint32(x.Reqid), x.Statistics.Packets, x.Statistics.Bytes
	// With extended sequence numbers, most packets from behind the window fail the integrity check instead.
	a.dropped = uint64(x.Statistics.ReplayWindow) + uint64(x.Statistics.Failed)
	return a, true
}

func selectorOf(x netlink.XfrmPolicy) (s Selector, ok bool) {
	if x.Proto != unix.IPPROTO_UDP || x.DstPort == 0 || x.SrcPort != 0 || x.Src == nil || x.Dst == nil {
		return s, false
	}
	s.Port = uint16(x.DstPort)
	var okSrc, okDst bool
	s.Src, okSrc = prefix(x.Src)
	s.Dst, okDst = prefix(x.Dst)
	return s, okSrc && okDst
}

func prefix(n *net.IPNet) (netip.Prefix, bool) {
	addr, ok := netip.AddrFromSlice(n.IP)
	ones, bits := n.Mask.Size()
	if bits == 32 {
		addr = addr.Unmap()
	}
	return netip.PrefixFrom(addr, ones), ok && addr.BitLen() == bits
}

func ip(a netip.Addr) net.IP { return a.AsSlice() }

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: ip(p.Addr()), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// opError adds the request to an error, and wraps the errors that [Kernel] promises.
func opError(op string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ESRCH), errors.Is(err, unix.ENOENT):
		return fmt.Errorf("ipsec: %s: %w (%w)", op, os.ErrNotExist, err)
	case errors.Is(err, unix.EAFNOSUPPORT), errors.Is(err, unix.ENOSYS), errors.Is(err, unix.EPROTONOSUPPORT):
		return fmt.Errorf("ipsec: %s: %w (%w)", op, errors.ErrUnsupported, err)
	}
	return fmt.Errorf("ipsec: %s: %w", op, err)
}
