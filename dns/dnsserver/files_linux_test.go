package dnsserver

import (
	"os"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/descriptor"
)

func TestFileSockets(t *testing.T) {
	filesOf := func(s *Sockets) []*os.File {
		files, err := s.Files()
		require.NoError(t, err)
		t.Cleanup(func() { descriptor.Close(files) })
		return files
	}
	first := listenLoopback(t)
	files, others := filesOf(first), filesOf(listenLoopback(t))
	stop, done := runUntilStopped(t, newServer(t, Config{Sockets: first}))
	stop()
	require.NoError(t, <-done)
	udp, tcp := sendQuery(t, "udp", first, "one.weave.local."), sendQuery(t, "tcp", first, "one.weave.local.")

	second, err := FileSockets(files)
	require.NoError(t, err)
	start(t, Config{Sockets: second})
	requireAnswer(t, udp)
	requireAnswer(t, tcp)

	for _, wrong := range [][]*os.File{nil, {files[1], files[0]}, {files[0], files[0]}, {files[0], others[1]}} {
		_, err := FileSockets(wrong)
		require.Error(t, err)
	}
}

func TestInheritedWildcardRefusesStrangers(t *testing.T) {
	for addr, refused := range map[string]bool{":0": true, "[::]:0": true, "0.0.0.0:0": true, "127.0.0.1:0": false} {
		files, err := listenOn(t, addr).Files()
		require.NoError(t, err)
		defer descriptor.Close(files)

		sockets, err := FileSockets(files)
		require.NoError(t, err)
		defer sockets.Close()

		s := newServer(t, Config{Sockets: sockets})
		setHostAddrs(&s.access, "192.0.2.1")
		response := replyTo(t, s, "203.0.113.1", "one.weave.local.", dns.TypeA)
		require.Equal(t, refused, response.Rcode == dns.RcodeRefused, addr)
	}
}
