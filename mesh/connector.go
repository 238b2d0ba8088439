package mesh

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/aeshw"
	"github.com/overweave/overweave/mesh/internal/admit"
	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/plumtree"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A connector takes each connection from its handshake to its end, on the connection's own goroutine.
type connector struct {
	*core
	transport  *transport.Transport
	channels   *channelSet
	dispatcher *dispatcher
	health     *health
	table      *connTable
	shedder    *shedder
	names      *nameGuard
	gate       *admit.Gate
	history    *history
}

// accept runs an inbound connection, and calls handshakeDone as soon as it has been added or refused.
func (c *connector) accept(ctx context.Context, nc net.Conn, handshakeDone func()) {
	n := &neighbour{Conn: c.transport.Open(ctx, nc, false)}
	err := c.setUp(n, 0)
	handshakeDone()
	err = c.serve(ctx, n, err)
	<-c.loop.Do(func() {
		c.history.record(n, err)
		c.planner.Replan()
	})
}

// dial makes one attempt to connect to a target, and runs the connection if the attempt succeeds.
// replaces is the UID of the connection that it supersedes, or 0. A host name is only looked up.
// The result tells why the attempt or its connection has ended.
func (c *connector) dial(ctx context.Context, target dial.Target, replaces uint64) error {
	dialer := dial.Dialer{Network: c.cfg.Network, From: c.cfg.Listen.Addr(), Port: c.cfg.DefaultPort, ViaOverlay: c.cfg.ViaOverlay}
	if target.IsName() {
		addrs, err := dialer.Resolve(ctx, target)
		<-c.loop.Do(func() {
			c.planner.Resolved(target.Key, addrs, err)
			c.changed.Notify()
		})
		return err
	}

	if target.IsCount() {
		n, _, err := c.connect(ctx, &dialer, target, 0)
		responded := errors.Is(err, reason.ErrProbe) && n.Session != nil
		<-c.loop.Do(func() { c.planner.Counted(target, responded) })
		return err
	}

	// A published address is probed first. A stranger that got an ordinary handshake would ask its
	// application, look for a conflict of names, or replace a connection.
	published := target.Publisher != 0
	target.Probe = target.Probe || published
	n, password, err := c.connect(ctx, &dialer, target, replaces)
	if published && errors.Is(err, reason.ErrProbe) && n.Session != nil {
		target.Probe, target.Password = false, password
		n, password, err = c.connect(ctx, &dialer, target, replaces)
	}

	// In this network, the host's first address belongs to somebody else.
	if metStranger(n, err) && n.Remote == target.Preferred {
		target.Preferred = netip.AddrPort{}
		n, password, err = c.connect(ctx, &dialer, target, replaces)
	}

	// A host's other interface may lead to it although this address does not.
	if misled := errors.Is(err, reason.ErrSelf) || errors.Is(err, reason.ErrWrongPeer); n != nil && (misled || reason.Refused(err)) {
		if other, ok := dialer.OtherAddress(target, n.Remote); ok {
			// A refusal may have come from the host itself, and then says more than a silent address.
			next, nextPassword, nextErr := c.connect(ctx, &dialer, other, replaces)
			if misled || (next != nil && !errors.Is(nextErr, reason.ErrSelf)) {
				n, password, err = next, nextPassword, nextErr
			}
		}
	}

	// A handshake may time out in the queue of a busy peer. Starting over with the refused passwords
	// would then add to that queue, and keep a restarting cluster apart for minutes.
	resume := 0
	if (n == nil || n.Session == nil) && !errors.Is(err, ErrPassword) {
		resume = password
	}
	<-c.loop.Do(func() {
		c.planner.ResumeAt(target.Key, resume)
		c.reportAttempt(target, n, err)
		c.planner.Restored(target, err)
		c.changed.Notify()
	})
	return err
}

// connect dials a target with one password after another, and runs the connection. It returns the last
// TCP connection if there was any, the index of the last password, and why the attempt has ended.
func (c *connector) connect(ctx context.Context, dialer *dial.Dialer, target dial.Target, replaces uint64) (*neighbour, int, error) {
	if target.IsFallback() && len(c.keys.policy.Load().Passwords) == 0 {
		return nil, 0, errPublicNeedsPassword
	}

	var n *neighbour
	for attempt := 0; ; attempt++ {
		password := target.Password + attempt
		nc, backup, err := c.dialUplinks(ctx, dialer, target)
		if err != nil {
			return n, password, err
		}

		n = &neighbour{Conn: c.transport.Open(ctx, nc, true), target: target, replaces: replaces, backup: backup}
		n.public = c.planner.IsPublic(&target, n.Remote.Addr())
		if backup {
			n.WatchPreferredSource()
		}
		err = c.serve(ctx, n, c.setUp(n, password))
		if n.Session != nil || !c.keys.mayRetry(attempt, err) {
			return n, password, err
		}
	}
}

// reportAttempt tells the planner how an attempt has ended. n is nil if no TCP connection was established.
func (c *connector) reportAttempt(target dial.Target, n *neighbour, err error) {
	if n != nil && n.Session != nil && errors.Is(err, reason.ErrUnknown) {
		c.planner.FoundInstead(n.name(), n.Remote)
	}
	if n != nil && n.Session != nil && !n.backup && errors.Is(err, ErrOtherCluster) {
		c.planner.FoundOtherCluster(n.name(), n.Remote)
	}

	switch {
	case target.IsSpeculative() && (n == nil || n.Session == nil || errors.Is(err, reason.ErrUnknown)):
		c.planner.Ended(target.Key, netip.AddrPort{}, err)
	case n == nil:
		c.planner.Ended(target.Key, netip.AddrPort{}, err)
		c.history.terminations++
	case target.Probe && n.Session != nil && errors.Is(err, reason.ErrProbe):
		c.planner.Probed(n.dialInfo())
	case errors.Is(err, reason.ErrSelf):
		c.planner.ReachedSelf(target.Key, n.Local.Addr())
	default:
		c.planner.Ended(target.Key, n.Remote, err)
		c.history.record(n, err)
	}
}

// replace dials a neighbour at the address where its path works, to supersede its stalled connection.
func (c *connector) replace(ctx context.Context, n *neighbour) {
	if addr := n.bundle.Status().Remote.Addr(); addr.IsValid() {
		c.dial(ctx, dial.Replacement(netip.AddrPortFrom(addr, n.Remote.Port())), n.Session.ConnUID)
	}
}

// setUp performs steps 1 to 10 in section 2.1 of docs/protocol/weavenet-mesh.md. attempt selects
// the password for dialling.
func (c *connector) setUp(n *neighbour, attempt int) error {
	n.trusted = c.cfg.trusts(n.Remote.Addr())
	policy := c.keys.policy.Load()
	h := c.keys.handshake(policy, attempt, c.features(n))
	if len(h.Password) > 0 && c.mayBeStranger(n, policy) {
		// The legacy handshake would let a stranger run an offline dictionary attack.
		h.RequirePAKE, h.AllowUnencrypted = true, false
		h.Identity = c.cfg.IdentityKey
	}
	if len(h.Password) == 0 && n.target.IsFallback() { // the password has just been removed
		return errPublicNeedsPassword
	}
	err := n.Handshake(h)
	if err != nil {
		return err
	}

	if publisher := n.target.Publisher; publisher != 0 && n.name() != publisher {
		return reason.ErrUnknown
	}
	if err := n.checkNickname(); err != nil {
		return err
	}
	if n.target.Probe && n.Session.Remote.UID == c.cfg.UID && n.name() == c.cfg.Name {
		return reason.ErrSelf
	}
	if n.target.Probe {
		return reason.ErrProbe
	}
	if n.Session.Remote.IsOutdated() { // such a peer reclaims addresses by other rules
		return ErrOutdated
	}
	if err := c.checkCluster(n); err != nil {
		return err
	}
	if s := n.Session; s.Proof != nil {
		n.auth, s.Proof = auth.NewSession(n.Conn, n.Outbound, *s.Proof, *s.Key), nil
	}
	if err := c.keys.admit(n); err != nil {
		return err
	}
	defer c.beginReplacing(n)()
	if err := c.askApplication(n); err != nil {
		return err
	}
	if err := c.names.check(n); err != nil {
		return err
	}
	if err := c.prepare(n); err != nil {
		return err
	}
	n.backup = n.backup || c.arrivedOnBackup(n)
	<-c.loop.Do(func() {
		now := time.Now()
		if err = c.keys.admit(n); err != nil { // the policy may have changed again
			return
		}
		c.names.renumber(n)
		if err = c.table.add(n, now); err == nil {
			c.readmit(n)
			c.keys.follow(n, policy)
			c.names.joined.CompareAndSwap(0, now.UnixNano())
			c.gate.Remember(n.Remote.Addr())
			c.shedder.check(now)
		}
	})
	if n.Delta && errors.Is(err, ErrLimit) {
		n.Refuse(wire.GoodbyeMessage(wire.GoodbyeLimit)) // tells the peer that it may retry soon
	}
	return err
}

// beginReplacing keeps the connection that n supersedes in the table until end is called. The other end may add n
// first, and close that connection. The peer would then leave the mesh for a moment, and lose its names here.
func (c *connector) beginReplacing(n *neighbour) (end func()) {
	decided := make(chan struct{})
	if old := c.view.Load().neighbours[n.name()]; old != nil && n.supersedes(old) {
		old.replacement.Store(&decided)
	}
	return func() { close(decided) }
}

// mayBeStranger reports whether a connection was dialled at a peer's own or former address, which an unrelated
// host may have, and whether that peer accepts the PAKE. A public address counts in any case.
func (c *connector) mayBeStranger(n *neighbour, policy *auth.Policy) bool {
	if n.target.Publisher != 0 || n.public || n.backup { // a backup uplink leads to another network
		return true
	}
	if policy.Min == auth.None { // the peer may not have a password yet
		return false
	}
	if n.target.OnlyPAKE || n.target.Direct {
		return n.target.OnlyPAKE
	}

	// Two peers that have connected on their LAN observe each other's private addresses, and all other
	// peers discover those.
	e := c.topo.Entry(n.target.Sought)
	if e == nil || !slices.Contains(e.Details.Profile().Addrs, n.Remote) {
		return false
	}
	return e.Details.SupportsPAKE()
}

// serve handles messages, unless setUp returned an error, and then releases everything that the
// connection holds. It returns why the connection ended.
func (c *connector) serve(ctx context.Context, n *neighbour, err error) error {
	if err == nil {
		if n.backup {
			c.workers.Go(func() { c.leaveBackup(ctx, n) })
		} else if n.public || c.isAtAlternate(n) {
			c.workers.Go(func() { c.leavePublic(ctx, n) })
		}
		err = n.Serve(c.tree.Encoder(n.tree), func(tag byte, body []byte) error {
			return c.dispatcher.dispatch(n, tag, body)
		})
		if decided := n.replacement.Load(); decided != nil {
			<-*decided
		}

		// The links close before the routes change. A kernel datapath would otherwise conclude from an open
		// link without a route that the path has failed, and give up a tunnel that still works.
		c.closeLinks(ctx, n)
		<-c.loop.Do(func() { c.table.remove(n, n.Cause(err)) })
	} else if n.bundle != nil {
		n.bundle.Close()
	}

	if err = n.Cause(err); errors.Is(err, ErrRevoked) {
		<-c.loop.Do(func() { c.evictRevoked(n) })
	}
	n.Close(err)
	c.channels.detach(n)
	return err
}

// closeLinks closes the links of a connection that has ended. If it was shed, the other end may learn that
// a little later, so the links still receive the frames that are on their way.
func (c *connector) closeLinks(ctx context.Context, n *neighbour) {
	if n.bundle == nil {
		return
	}

	closeLater := func() {
		loop.Sleep(ctx, drainTime)
		n.bundle.Close()
	}

	n.bundle.Drain()
	if !n.shed.Load() || !c.workers.Go(closeLater) {
		n.bundle.Close()
	}
}

// features returns the features that the local peer announces in a handshake.
func (c *connector) features(n *neighbour) wire.Features {
	own := c.topo.Own()
	f := wire.Features{
		Name: own.Name, Nickname: own.Nickname, UID: own.UID, ConnID: uint64(peer.NewUID()),
		ShortID: own.ShortID, HasShortID: true, Port: own.Port, Trusted: n.trusted, Delta: !c.cfg.NoDeltas,
		CheckOnly: n.target.Probe,
	}
	if f.Delta {
		f.Replaces = n.replaces
		f.Refusals = true
		f.Level = wire.Level
		f.Cluster = c.cfg.Cluster
		f.GCM = aeshw.Available()
		f.Started, f.Joined = c.names.started, c.names.joined.Load()
		f.Renumber = f.Joined == 0
		f.Details = c.introduction(own, n)
	}
	if c.sw() != nil {
		f.Overlays = c.sw().Offer()
		f.BPDUs = true
	}
	return f
}

// introduction returns the local details for a handshake, so that the neighbour's first event about
// this peer is complete.
func (c *connector) introduction(own *topology.Entry, n *neighbour) topology.Details {
	p := own.Details.Profile()
	p.Suspects, p.Fallbacks, p.Silent = nil, nil, nil
	p.Channels = "" // a filter counts only together with the peer's connections
	p.CutOff = n.target.CutOff
	if len(p.Addrs) == 0 && n.Local.IsValid() {
		p.Addrs = []netip.AddrPort{netip.AddrPortFrom(n.Local.Addr(), own.Port)}
	}
	return p.Encode()
}

// prepare creates the neighbour's topology link and, if both ends have a data plane, its
// overlay links. Old Weave Net peers have a data plane although they list no overlays.
func (c *connector) prepare(n *neighbour) (err error) {
	if n.Delta {
		profile := n.Session.Remote.Details.Profile()
		n.timeout = profile.Timeout
		n.leaf = profile.Leaf
		n.cutOff = profile.CutOff || n.target.CutOff
		c.slowDownForLeaf(n)
	}
	n.tree = plumtree.NewLink(&n.Session.Remote, &n.Out, n.Delta)
	n.tree.Congestion = n.Congestion
	n.tree.Behind = n.Behind
	n.Measured = c.dispatcher.members.onResponse
	sw, remote := c.sw(), &n.Session.Remote
	if sw == nil || remote.Delta && remote.Overlays == "" {
		remote.Raw = nil // only overlays need the map, which takes a kilobyte
		if n.Delta && n.IdleHeartbeats == nil {
			n.IdleHeartbeats = func() int { return idleHeartbeats(len(c.view.Load().neighbours)) }
		}
		return nil
	}
	n.fastFailover = n.Delta
	p := overlay.Params{
		Self: c.cfg.Name, Remote: remote.Name, Local: n.Local, RemoteAddr: n.Remote, Outbound: n.Outbound,
		ConnUID: n.Session.ConnUID, Features: remote.Raw, FastFailover: n.fastFailover,
	}
	if n.fastFailover {
		p.ReportLoss = func(lossy bool) { c.health.reportLoss(n, lossy) }
		p.SendBulk = func(tag byte, payload []byte) { n.Out.SendBulk(append([]byte{tag}, payload...)) }
	}
	if n.encryptsFrames() {
		p.Key = (*[32]byte)(n.Session.Key)
	}
	n.bundle, err = sw.Prepare(p, n.sendControl, func(e overlay.Event) { c.health.report(n, e) })
	return err
}

// maxEnded is how many ended connections Status lists.
const maxEnded = 16

// history records closed connections for Status. Only the loop may access it.
type history struct {
	log          *slog.Logger
	ended        []EndedStatus // oldest first
	terminations uint64        // includes failed attempts
	refusals     admit.Refusals
}

// record adds a closed connection, unless it was only a probe or led to this router itself.
func (h *history) record(n *neighbour, err error) {
	if errors.Is(err, reason.ErrSelf) || errors.Is(err, reason.ErrProbe) {
		return
	}
	h.terminations++
	st := EndedStatus{Address: n.Remote, Outbound: n.Outbound, At: time.Now(), Reason: err.Error(), Err: err}
	if n.Session != nil {
		st.Name = n.name()
	}
	if reason.Refused(err) && h.refusals.Due(n.Remote.Addr(), st.At) {
		h.log.Info("peer refused", "addr", n.Remote, "err", err)
	}
	h.ended = append(h.ended, st)
	if len(h.ended) > maxEnded {
		h.ended = h.ended[1:]
	}
}
