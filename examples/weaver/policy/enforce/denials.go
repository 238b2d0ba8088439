package enforce

import (
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/ratelimit"
)

// Denied is a denied connection with the reason.
type Denied struct {
	acl.Denial
	Time     time.Time
	Decision policy.Decision
}

// Summary describes a denial in the wording of Weave Net's log, which users search for.
func Summary(d acl.Denial) string {
	from, to := d.Source.String(), d.Destination.String()
	if d.Port != 0 {
		from, to = netip.AddrPortFrom(d.Source, d.SourcePort).String(), netip.AddrPortFrom(d.Destination, d.Port).String()
	}
	return fmt.Sprintf("%s connection from %s to %s blocked by Weave NPC.", policy.Protocol(d.Protocol), from, to)
}

// String returns the summary and the reason. The policies may have changed since the packet was denied.
func (d Denied) String() string {
	if d.Decision.Ends[d.decidingEnd()].Verdict != policy.Deny {
		return fmt.Sprintf("%s The %s rules of that moment denied it, the present ones do not", Summary(d.Denial), d.Direction)
	}
	return Summary(d.Denial) + " " + strings.TrimPrefix(d.Decision.String(), "denied: ")
}

// decidingEnd returns the direction of the rule that denies the connection. The kernel reports the
// direction of the local pod, whose chain also enforces the cluster rules of the other end.
func (d Denied) decidingEnd() acl.Direction {
	other := acl.Egress
	if d.Direction == acl.Egress {
		other = acl.Ingress
	}
	if j := d.Decision.Ends[other]; d.Decision.Ends[d.Direction].Verdict != policy.Deny && j.Verdict == policy.Deny && j.Tier != "" {
		return other
	}
	return d.Direction
}

// Blocked is a label set of the metric weavenpc_blocked_connections_total.
type Blocked struct {
	Protocol string // tcp, udp, sctp or other
	Port     string // destination port, or "other" after the first 100 combinations
}

// MarshalText returns for instance "tcp/80".
func (b Blocked) MarshalText() ([]byte, error) { return []byte(b.Protocol + "/" + b.Port), nil }

// UnmarshalText is the reverse of MarshalText.
func (b *Blocked) UnmarshalText(text []byte) error {
	b.Protocol, b.Port, _ = strings.Cut(string(text), "/")
	return nil
}

const (
	maxPorts     = 100  // with metrics of their own, for all protocols together
	maxWaiting   = 1024 // for each watcher; the kernel logs bursts of 500 packets for each direction
	logInterval  = 100 * time.Millisecond
	logBurst     = 50
	reopenPeriod = 10 * time.Second
)

// denials counts and distributes denied connections. The Enforcer's mu guards it.
type denials struct {
	counts   map[Blocked]uint64
	watchers map[chan Denied]bool
	limiter  ratelimit.Limiter
	silent   int    // denials that were not logged
	missed   uint64 // denials that a watcher had no room for, and overflows of the log's socket
}

func newDenials() denials {
	return denials{
		counts: map[Blocked]uint64{}, watchers: map[chan Denied]bool{},
		limiter: ratelimit.Limiter{Interval: logInterval, Burst: logBurst},
	}
}

func (d *denials) count(c policy.Connection) {
	b := Blocked{Protocol: "other", Port: strconv.Itoa(int(c.Port))}
	if c.Protocol == policy.TCP || c.Protocol == policy.UDP || c.Protocol == policy.SCTP {
		b.Protocol = strings.ToLower(c.Protocol.String())
	}
	if _, known := d.counts[b]; !known && len(d.counts) >= maxPorts {
		b.Port = "other"
	}
	d.counts[b]++
}

// readLog reads the log of the packet filter (NFLOG) until ctx ends. Another process may have it open: then it tries again later.
func (e *Enforcer) readLog(ctx context.Context) {
	for ctx.Err() == nil {
		log, err := e.cfg.OpenLog()
		e.mu.Lock()
		e.fault(deniedLog, err)
		e.mu.Unlock()
		if err == nil {
			stop := context.AfterFunc(ctx, func() { _ = log.Close() })
			e.readDenials(log)
			if stop() {
				_ = log.Close()
			}
		}
		_ = backoff.Sleep(ctx, reopenPeriod)
	}
}

// readDenials reads an open log until it fails or is closed.
func (e *Enforcer) readDenials(log Log) {
	var lost uint64
	for d, err := log.Read(); err == nil; d, err = log.Read() {
		before := lost
		lost = log.Lost()
		e.denied(d, lost-before)
	}
}

// denied handles a denial, and the overflows of the log since the previous denial.
func (e *Enforcer) denied(denial acl.Denial, overflows uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.denials.missed += overflows
	c := policy.ConnectionOf(denial.Connection)
	d := Denied{Denial: denial, Time: time.Now(), Decision: policy.Decide(e.compiler.State(), c)}
	d.Direction = d.decidingEnd()
	e.denials.count(c)
	for w := range e.denials.watchers {
		select {
		case w <- d:
		default: // the watcher is slow
			e.denials.missed++
		}
	}
	if !e.denials.limiter.Allow(d.Time) {
		e.denials.silent++
		return
	}
	e.log.Info(d.String(), "direction", d.Direction, "unlogged", e.denials.silent)
	e.denials.silent = 0
}

// Watch calls f for each denied connection until ctx is canceled or f returns an error. Denials are
// dropped if f cannot keep up; see [Status.Unreported].
func (e *Enforcer) Watch(ctx context.Context, f func(Denied) error) error {
	w := make(chan Denied, maxWaiting)
	e.mu.Lock()
	e.denials.watchers[w] = true
	e.mu.Unlock()
	defer func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.denials.watchers, w)
	}()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case d := <-w:
			if err := f(d); err != nil {
				return err
			}
		}
	}
}
