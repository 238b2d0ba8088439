package dnsserver

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// runUntilStopped runs a server, and returns a function that begins to stop it, and the result of Run.
func runUntilStopped(t *testing.T, s *Server) (stop func(), done <-chan error) {
	ctx, stop := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- s.Run(ctx) }()
	return stop, result
}

func sendQuery(t *testing.T, network string, s *Sockets, name string) *dns.Conn {
	conn, err := dns.Dial(network, s.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(patience)))
	require.NoError(t, conn.WriteMsg(question(name, dns.TypeA)))
	return conn
}

func requireAnswer(t *testing.T, conn *dns.Conn) {
	t.Helper()
	response, err := conn.ReadMsg()
	require.NoError(t, err)
	require.Len(t, response.Answer, 1)
}

func TestStopAnswersWhatWasRead(t *testing.T) {
	release := make(chan struct{})
	up := newUpstream(t, "127.0.0.1:0", func(raw []byte) [][]byte {
		<-release
		return known(raw)
	})
	sockets := listenLoopback(t)
	s := newServer(t, Config{Sockets: sockets, Upstreams: upstreams(up.addr), ForwardTimeout: patience})
	s.drainTimeout, s.forward.headStart = patience, patience
	stop, done := runUntilStopped(t, s)
	idle := sendQuery(t, "tcp", sockets, "one.weave.local.")
	requireAnswer(t, idle)
	udp, tcp := sendQuery(t, "udp", sockets, "www.example.com."), sendQuery(t, "tcp", sockets, "www.example.com.")
	<-up.seen
	<-up.seen

	stop()
	_, err := idle.ReadMsg()
	require.ErrorIs(t, err, io.EOF)
	close(release)
	requireAnswer(t, udp)
	requireAnswer(t, tcp)
	require.NoError(t, <-done)
}

// TestStopLeavesSlowQueries checks that the client gets no SERVFAIL, after which it might not try again.
func TestStopLeavesSlowQueries(t *testing.T) {
	up, sockets := newUpstream(t, "127.0.0.1:0", silent), listenLoopback(t)
	s := newServer(t, Config{Sockets: sockets, Upstreams: upstreams(up.addr), ForwardTimeout: time.Hour})
	s.drainTimeout = time.Millisecond
	stop, done := runUntilStopped(t, s)
	conn := sendQuery(t, "udp", sockets, "www.example.com.")
	<-up.seen
	stop()
	require.NoError(t, <-done)
	require.NoError(t, conn.SetDeadline(time.Now().Add(50*time.Millisecond)))
	_, err := conn.ReadMsg()
	require.Error(t, err)
}
