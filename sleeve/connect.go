package sleeve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/format/password"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/control"
)

const handshakeTimeout = 10 * time.Second

var (
	errHandshakeTimeout = fmt.Errorf("no handshake within %v: %w", handshakeTimeout, context.DeadlineExceeded)
	errOverlayStopped   = errors.New("the overlay has stopped running")
	errLinkClosed       = errors.New("link closed")
)

// LinkConfig configures one end of a [Link].
type LinkConfig struct {
	// Password authenticates the peers to each other. It is required, and must be the same at both ends,
	// byte for byte. One password may serve any number of links, because each link gets a new key.
	Password string
	// AllowWeakPassword permits a password that looks like a placeholder, such as "${PASSWORD}". It is
	// refused by default, because it usually means that a template was not filled in.
	AllowWeakPassword bool
	// RemoteAddr is the address of the peer's UDP socket, which need not resemble the address of the
	// control connection. At least one end must set it, usually the end that dialled. Each end replies to
	// the source of the datagrams that it receives, so only one end needs to be reachable from behind NAT.
	RemoteAddr netip.AddrPort
	// Receive handles frames from the peer, and the ICMP errors for oversized packets. It is required.
	// It gets GSO frames only if the peer sends them. It must not retain the frames or call
	// [Link.Close], and may be called concurrently, from within [Link.Send], and before Connect returns.
	Receive func([]overlay.Frame)
}

// A Link carries encrypted Ethernet frames between two peers that have no mesh. It is safe for
// concurrent use.
//
// A link survives outages of its UDP path and changes of the peer's UDP address. It ends when either
// peer closes it, when its control connection fails, or when [Overlay.Run] returns. Two peers may have
// several links.
type Link struct {
	self, remote peer.Name
	link         overlay.Link

	ended   context.Context // its cause says why the link has stopped
	end     context.CancelCauseFunc
	running sync.WaitGroup
}

// Connect creates an encrypted link to the peer at the other end of conn, which must call Connect too.
// conn may be any reliable stream, and need not be secure. It carries the key exchange of package
// crypto/pake, and then the link's control messages. Frames travel over the overlay's UDP socket, so
// [Overlay.Run] must be running. The link writes to conn at least every 10 seconds, so that a proxy with
// an idle timeout keeps the stream open.
//
// Connect returns when the peer has confirmed that it receives this end's datagrams. It fails if ctx is
// done before that, if the key exchange takes more than 10 seconds, or if no datagram is answered for
// a minute. If the passwords differ, the error wraps [pake.ErrPassword]. To slow down password
// guessing, each remote IP address may fail 100 key exchanges at once, and then 10 per second. Further
// exchanges wait for their turn, newest first. Connections other than TCP share one such limit, and so
// do all addresses beyond the first 64 with recent failures.
//
// The link owns conn, and Connect closes conn if it fails. Once Connect has returned, ctx has no effect.
//
// [pake.ErrPassword]: https://pkg.go.dev/github.com/overweave/overweave/crypto/pake#ErrPassword
func (o *Overlay) Connect(ctx context.Context, conn net.Conn, c LinkConfig) (*Link, error) {
	l, err := o.connect(ctx, conn, c)
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("sleeve: connect: %w", err)
	}
	return l, nil
}

func (o *Overlay) connect(ctx context.Context, conn net.Conn, c LinkConfig) (*Link, error) {
	if c.Password == "" || c.Receive == nil {
		return nil, errors.New("LinkConfig.Password and LinkConfig.Receive are required")
	}
	if password.IsPlaceholder(c.Password) && !c.AllowWeakPassword {
		return nil, errors.New("the password looks like a placeholder; use a random password, or set LinkConfig.AllowWeakPassword")
	}

	s, err := o.handshake(ctx, conn, c)
	if err != nil {
		return nil, err
	}
	l, established := &Link{self: o.local.Self, remote: s.Remote.Name}, make(chan struct{})
	l.ended, l.end = context.WithCancelCause(context.Background())
	l.link, err = o.v2.PrepareTo(overlay.Params{
		Self: l.self, Remote: l.remote, Local: replySource(conn, s.Remote), RemoteAddr: c.RemoteAddr, Outbound: s.Outbound,
		ConnUID: s.UID, Key: (*[32]byte)(&s.Key), Features: map[string]string{}, FastFailover: true,
		Receive: c.Receive,
		SendControl: func(tag byte, payload []byte) error {
			err := s.Conn.Send(tag, payload)
			if err != nil {
				l.end(err)
			}
			return err
		},
		Report: func(e overlay.Event) {
			switch e.Kind {
			case overlay.Established:
				close(established)
			case overlay.Failed:
				l.end(e.Err)
			}
		},
	})
	if err != nil {
		return nil, err
	}
	l.start(conn, s.Conn, o.stopped)
	select {
	case <-established:
		return l, nil
	case <-ctx.Done():
		l.end(fmt.Errorf("wait for datagrams from %s: %w", l.remote, context.Cause(ctx)))
	case <-l.ended.Done():
	}
	l.running.Wait()
	return nil, context.Cause(l.ended)
}

// handshake runs the key exchange within the limits of time and rate.
func (o *Overlay) handshake(ctx context.Context, conn net.Conn, c LinkConfig) (control.Session, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, handshakeTimeout, errHandshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	from := ipOf(conn.RemoteAddr())
	known := c.RemoteAddr.IsValid()
	g, err := control.Greet(conn, control.Hello{Name: o.local.Self, KnowsAddr: known, SameAddr: known && c.RemoteAddr.Addr().Unmap() == from})
	if err != nil {
		return control.Session{}, cmp.Or(context.Cause(ctx), err)
	}
	succeeded, err := o.guesses.Begin(ctx, from)
	if err != nil {
		return control.Session{}, err
	}
	s, err := g.Exchange(c.Password)
	if err == nil {
		succeeded()
	}
	return s, cmp.Or(context.Cause(ctx), err)
}

// replySource returns the source address for this end's datagrams, or zero to let the routing table decide.
// On a host with several addresses, replies must come from the address to which the peer sends, or its NAT
// or firewall drops them. The stream reveals that address, unless it takes a tunnel or a local proxy.
func replySource(conn net.Conn, remote control.Hello) netip.AddrPort {
	local := ipOf(conn.LocalAddr())
	if !remote.SameAddr || local == ipOf(conn.RemoteAddr()) {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(local, 0)
}

// ipOf returns the IP address of one end of a connection, or the zero Addr if it is not a TCP connection.
func ipOf(end net.Addr) netip.Addr {
	tcp, _ := end.(*net.TCPAddr)
	return tcp.AddrPort().Addr().Unmap()
}

// start confirms the link, and serves its control connection until either of them or the overlay stops.
func (l *Link) start(conn net.Conn, messages *control.Conn, overlayStopped <-chan struct{}) {
	l.link.Confirm()
	l.running.Go(func() { l.end(messages.ReadLoop(l.link.Control)) })
	l.running.Go(func() { l.end(messages.WriteLoop(l.ended)) })
	l.running.Go(func() {
		select {
		case <-l.ended.Done():
		case <-overlayStopped:
			l.end(errOverlayStopped)
		}
		_ = conn.Close()
		l.link.Close()
	})
}

// Remote returns the name that the peer has announced. Any peer that knows the password can claim any name.
func (l *Link) Remote() peer.Name { return l.remote }

// Send sends frames to the peer on a best-effort basis. It overwrites their Src and Dst fields, and does
// not retain them. It accepts GSO frames. Once the link has stopped, it drops all frames.
func (l *Link) Send(frames ...overlay.Frame) {
	for i := range frames {
		frames[i].Src, frames[i].Dst = l.self, l.remote
	}
	l.link.Send(frames)
}

// Status returns the state of the link, including its MTU.
func (l *Link) Status() overlay.LinkStatus {
	st := l.link.Status()
	if err := context.Cause(l.ended); err != nil {
		st.Established, st.Reason = false, err.Error()
	}
	return st
}

// Wait blocks until the link stops, and returns the reason. It returns nil if the reason is a call of
// Close. If the peer has closed it, the error usually wraps [io.EOF].
func (l *Link) Wait() error {
	l.running.Wait()
	if err := context.Cause(l.ended); err != errLinkClosed {
		return fmt.Errorf("sleeve: link to %s: %w", l.remote, err)
	}
	return nil
}

// Close ends the link at both peers, and closes its control connection. When it returns,
// [LinkConfig.Receive] is no longer called. It is idempotent, and always returns nil.
func (l *Link) Close() error {
	l.end(errLinkClosed)
	l.running.Wait()
	return nil
}
