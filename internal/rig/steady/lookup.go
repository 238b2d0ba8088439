package steady

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/miekg/dns"
)

const (
	lookupInterval = 20 * time.Millisecond
	// These are the defaults of the GNU C library.
	lookupTimeout  = 5 * time.Second
	lookupAttempts = 2
)

var errDenied = errors.New("no such name")

// Lookup resolves a name every 20 ms, and expects an IPv4 address among the answers. Like getaddrinfo, it
// repeats an unanswered query once after five seconds. Unlike getaddrinfo, it never repeats a query
// that was refused or answered with an error.
func (t *Traffic) Lookup(from Namespace, server netip.AddrPort, name string, want netip.Addr) {
	f := newFlow(Lookup, name)
	t.add(f, lookupInterval, func(sequence int) {
		answer, err := t.ask(from, server, name)
		if err == nil {
			err = checkAnswer(answer, want)
		}
		f.finish(sequence, err)
	})
}

func (t *Traffic) ask(from Namespace, server netip.AddrPort, name string) (answer *dns.Msg, err error) {
	socket, err := t.dial(from, "udp", server)
	if err != nil {
		return nil, err
	}
	defer t.own(socket)()
	conn := &dns.Conn{Conn: socket}
	query := new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeA)
	for range lookupAttempts {
		if err := conn.WriteMsg(query); err != nil {
			return nil, err
		}
		if err := conn.SetReadDeadline(time.Now().Add(lookupTimeout * t.slowdown)); err != nil {
			return nil, err
		}
		answer, err = conn.ReadMsg()
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	return answer, err
}

func checkAnswer(answer *dns.Msg, want netip.Addr) error {
	isWanted := func(record dns.RR) bool {
		a, ok := record.(*dns.A)
		return ok && a.A.Equal(want.AsSlice())
	}
	switch {
	case answer.Rcode == dns.RcodeNameError:
		return errDenied
	case answer.Rcode != dns.RcodeSuccess:
		return fmt.Errorf("the server answered %s", dns.RcodeToString[answer.Rcode])
	case !slices.ContainsFunc(answer.Answer, isWanted):
		return fmt.Errorf("%w: the answer is %v", errDenied, answer.Answer)
	}
	return nil
}
