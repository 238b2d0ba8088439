package ipsec

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp"
)

const (
	spiTries   = 8
	renewGap   = time.Second // between announcements that the remote requests
	repairGap  = time.Minute // between replacements of deleted keys, with Weave Net 2.8
	maxPending = 8           // queued calls to the link
	sendTime   = time.Second // keeps a replaced association for the packets that the kernel is still encrypting
)

// Protection secures one tunnel. It is safe for concurrent use.
type Protection struct {
	g      *Protector
	t      fastdp.Tunnel
	send   func([]byte) error
	report func(error)

	calls sync.Mutex // held during calls of send and report; taken before g.mu

	// Guarded by g.mu.
	closed bool
	pair   *pair
	in     *association // announced last
	old    *association // announced before; the remote may still use it
	out    *association
	before *association // the previous value of out
	made   time.Time    // when in was announced
	asked  time.Time    // when the remote was last asked for a new key
	rekeys uint64
	used   usage          // at the last call of Verify
	stale  bool           // Rekey was called after in was announced
	heard  bool           // the remote has announced a key
	ready  bool           // the link was told that the tunnel is protected
	err    error          // why the protection has failed
	todo   []func() error // calls to the link that are due
}

var (
	_ fastdp.RekeyedProtection  = (*Protection)(nil)
	_ fastdp.VerifiedProtection = (*Protection)(nil)
)

// Protect implements [fastdp.Protector]. It guards the port if that has not been done.
func (g *Protector) Protect(t fastdp.Tunnel, send func(payload []byte) error, report func(error)) (fastdp.Protection, error) {
	if t.Key == nil || send == nil || report == nil {
		return nil, errors.New("ipsec: protect: key, send and report are required")
	}
	p := &Protection{g: g, t: t, send: send, report: report}
	if err := p.start(); err != nil {
		return nil, fmt.Errorf("ipsec: protect tunnel to %s: %w", t.RemoteAddr, err)
	}
	return p, nil
}

// Allow implements [fastdp.Protector]. An unencrypted tunnel carries no traffic while an encrypted
// tunnel with the same addresses and port is open.
func (g *Protector) Allow(t fastdp.Tunnel) (fastdp.Protection, error) {
	if t.Key != nil {
		return nil, errors.New("ipsec: allow: the tunnel has a key")
	}
	p := &Protection{g: g, t: t}
	if err := p.open(); err != nil {
		return nil, fmt.Errorf("ipsec: allow tunnel to %s: %w", t.RemoteAddr, err)
	}
	return p, nil
}

// start opens the tunnel and sends the first announcement.
func (p *Protection) start() error {
	p.calls.Lock() // otherwise Run could send the announcement, and Protect would miss the error
	defer p.calls.Unlock()
	if err := p.open(); err != nil {
		return err
	}
	err := p.flush()
	if err != nil {
		p.end(0)
	}
	return err
}

// open sets up the kernel for the tunnel.
func (p *Protection) open() (err error) {
	local, remote := p.t.Local.Unmap(), p.t.RemoteAddr.Unmap()
	if !local.IsValid() || !remote.IsValid() || local.Is4() != remote.Is4() || local.Zone() != "" || remote.Zone() != "" || local == remote {
		return fmt.Errorf("no tunnel possible between addresses %s and %s", local, remote)
	}
	g := p.g
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.kick()
	if err := g.guard(p.t.Port); err != nil {
		return err
	}
	p.pair = g.pair(tuple{local, remote, p.t.Port})
	if p.t.Key != nil {
		if err := p.pair.claim(p.t.Remote, time.Now()); err != nil {
			return err
		}
		if p.used, err = g.readUsage(p.pair); err != nil {
			return err
		}
		if err := p.announce(p.firstFlags(), time.Now()); err != nil {
			return err
		}
	}
	p.pair.open = append(p.pair.open, p)
	if err := g.apply(p.pair); err != nil {
		p.leave(0, time.Now())
		return err
	}
	return nil
}

// firstFlags returns the flags of the first announcement. It requests the remote's key if that was announced to an earlier
// Protection.
func (p *Protection) firstFlags() byte {
	if p.t.Again && p.t.Rekeys {
		return flagRenew
	}
	return 0
}

// announce creates a new inbound association, and queues the announcement of its key.
func (p *Protection) announce(flags byte, now time.Time) error {
	if len(p.todo) >= maxPending {
		return errors.New("too many key announcements are queued")
	}
	a := announcement{flags: flags}
	_, _ = rand.Read(a.nonce[:]) // never fails
	key, err := deriveKey(p.t.Key, a.nonce, p.t.Self)
	if err != nil {
		return err
	}
	in := &association{Association: Association{Selector: p.pair.selector(In), ReqID: p.pair.reqID, Key: key}}
	if err := p.addInbound(in); err != nil {
		return err
	}
	a.spi = in.SPI
	p.in, p.made, p.stale = in, now, false
	payload := a.append(nil)
	p.later(func() error { return p.send(payload) })
	return nil
}

// addInbound adds an association with a free SPI.
func (p *Protection) addInbound(in *association) error {
	for range spiTries {
		var b [4]byte
		_, _ = rand.Read(b[:])
		in.SPI = binary.BigEndian.Uint32(b[:])
		if in.SPI < minSPI {
			continue
		}
		if err := p.g.add(in); !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return errors.New("no free SPI")
}

// Control implements [fastdp.Protection]. It handles a key announcement from the remote peer. An
// invalid announcement makes the protection fail.
func (p *Protection) Control(payload []byte) {
	g := p.g
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.closed || p.err != nil || p.t.Key == nil {
		return // without a session key no announcement can be valid
	}
	defer g.kick()
	p.heard = true
	if err := p.control(payload, time.Now()); err != nil {
		p.fail(fmt.Errorf("ipsec: key for the tunnel to %s: %w", p.t.RemoteAddr, err))
	}
}

func (p *Protection) control(payload []byte, now time.Time) error {
	a, err := parseAnnouncement(payload)
	if err != nil {
		return err
	}
	key, err := deriveKey(p.t.Key, a.nonce, p.t.Remote)
	if err != nil {
		return err
	}
	if !p.g.sendKeys.Add(key[:], "ESP") { // a new association would start at sequence number 1 again
		return fmt.Errorf("%w: repeated nonce", errMessage)
	}
	out := &association{Association: Association{Selector: p.pair.selector(Out), SPI: a.spi, ReqID: p.pair.reqID, Key: key}}
	out.afterOffload = p.g.native != nil && p.g.native.offloadLoaded(p.pair.remote)
	if err := p.g.add(out); err != nil {
		return err
	}
	earlier := p.before
	p.before, p.out = p.out, out
	if p.before != nil {
		p.rekeys++
		retire(p.before, now.Add(sendTime))
	}
	if err := p.g.apply(p.pair); err != nil {
		return err
	}
	if p.g.has(earlier) {
		p.g.warn("remove replaced association", p.g.remove(earlier))
	}
	if !p.ready {
		p.ready = true
		p.later(func() error { p.report(nil); return nil })
	}
	if a.flags&flagRenew != 0 && p.t.Rekeys && now.Sub(p.made) >= renewGap {
		return p.renew(0, now)
	}
	return nil
}

// Rekey replaces the key of inbound packets, as soon as any earlier replacement has finished. The new
// key depends on a random nonce, which is sent under the current key of the mesh connection.
func (p *Protection) Rekey() {
	p.g.mu.Lock()
	defer p.g.mu.Unlock()
	p.stale = true
	p.g.kick()
}

// renew changes the key of inbound packets. The old key stays valid until the remote uses the new key.
func (p *Protection) renew(flags byte, now time.Time) error {
	before := p.in
	if err := p.announce(flags, now); err != nil {
		return err
	}
	p.rekeys++
	retire(p.old, now.Add(p.g.cfg.Grace)) // the remote stopped using it when it requested a new key
	p.old = before
	return nil
}

// fail reports that the protection has failed. The policies stay until Close, so that nothing is sent unencrypted.
func (p *Protection) fail(err error) {
	if p.err != nil || p.report == nil {
		return
	}
	if p.heard && !p.t.Rekeys && !errors.Is(err, fastdp.ErrNewConnection) {
		err = fmt.Errorf("%w: %w", err, fastdp.ErrNewConnection) // 2.8 does not repeat its announcement
	}
	p.err = err
	p.later(func() error { p.report(err); return nil })
}

// later queues a call to the link, which Run makes without holding g.mu.
func (p *Protection) later(call func() error) {
	if len(p.todo) == 0 {
		p.g.due = append(p.g.due, p)
	}
	p.todo = append(p.todo, call)
}

// deliver makes the calls that are due. If a payload cannot be sent, the protection fails.
func (p *Protection) deliver() {
	p.calls.Lock()
	defer p.calls.Unlock()
	for err := p.flush(); err != nil; err = p.flush() {
		p.g.mu.Lock()
		p.fail(err)
		p.g.mu.Unlock()
	}
}

// flush makes the calls that are due, up to the first error. The caller holds p.calls.
func (p *Protection) flush() error {
	p.g.mu.Lock()
	todo := p.todo
	p.todo = nil
	if p.closed {
		todo = nil
	}
	p.g.mu.Unlock()
	for _, call := range todo {
		if err := call(); err != nil {
			return fmt.Errorf("send key: %w", err)
		}
	}
	return nil
}

// Close implements [fastdp.Protection]. The tunnel's state in the kernel is kept for the hold time, so that a new tunnel can
// replace it without an interruption.
func (p *Protection) Close() {
	p.end(p.g.cfg.Hold)
	p.calls.Lock() // waits for a call that runs
	defer p.calls.Unlock()
}

// end closes the tunnel, but does not wait for a call that runs.
func (p *Protection) end(hold time.Duration) {
	p.g.mu.Lock()
	defer p.g.mu.Unlock()
	if !p.closed {
		p.leave(hold, time.Now())
		p.g.kick()
	}
}

// leave removes the tunnel from its pair.
func (p *Protection) leave(hold time.Duration, now time.Time) {
	p.closed, p.todo = true, nil
	pair, g := p.pair, p.g
	was := pair.action()
	pair.open = slices.DeleteFunc(pair.open, func(o *Protection) bool { return o == p })
	end := now.Add(hold)
	for _, a := range []*association{p.in, p.old, p.out} {
		retire(a, end)
	}
	if len(pair.open) == 0 {
		pair.held = was
		g.reserve(pair, now)
		if end.After(pair.until) { // the hold of an earlier tunnel may last longer
			pair.until = end
		}
	} else {
		g.warn("close tunnel", g.apply(pair))
	}
	g.expire(now)
}
