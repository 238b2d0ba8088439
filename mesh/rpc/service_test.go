package rpc

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// start runs the services of two peers, and a third peer without one.
func start(t *testing.T, c gossiptest.Config, prepare func(a, b *Service)) (a, b *Service) {
	t.Helper()
	bus := gossiptest.New(c)
	a, err := New(Config{Bus: bus.Node(gossip.Member{Name: 1, Nickname: "a"})})
	require.NoError(t, err)
	b, err = New(Config{Bus: bus.Node(gossip.Member{Name: 2, Nickname: "b"})})
	require.NoError(t, err)
	bus.Node(gossip.Member{Name: 3})
	prepare(a, b)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 3)
	for _, run := range []func(context.Context) error{bus.Run, a.Run, b.Run} {
		go func() { ended <- run(ctx) }()
	}
	synctest.Wait()
	t.Cleanup(func() {
		cancel()
		for range cap(ended) {
			require.NoError(t, <-ended)
		}
	})
	return a, b
}

func TestCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := start(t, gossiptest.Config{}, func(a, b *Service) {
			for _, s := range []*Service{a, b} {
				Handle(s, "upper", func(_ context.Context, from peer.Name, in string) (any, error) {
					if in == "" {
						return nil, errors.New("nothing to write")
					}
					return strings.ToUpper(in) + from.String(), nil
				})
			}
		})
		var out string
		require.NoError(t, a.Call(t.Context(), 2, "upper", "x", &out))
		require.Equal(t, "X00:00:00:00:00:01", out)
		require.NoError(t, a.Call(t.Context(), 1, "upper", "self", &out))
		require.Equal(t, "SELF00:00:00:00:00:01", out)
		require.EqualError(t, a.Call(t.Context(), 2, "upper", "", &out), "b: nothing to write")
		require.ErrorContains(t, a.Call(t.Context(), 2, "upper", 7, &out), "invalid request")
		require.ErrorIs(t, a.Call(t.Context(), 2, "lower", "", &out), ErrUnknownMethod)
		require.ErrorContains(t, a.Call(t.Context(), 2, "upper", "x", new(int)), "invalid response from b")
		require.ErrorContains(t, a.Call(t.Context(), 2, strings.Repeat("m", 65), "", nil), "method name of 65 bytes")
		Handle(a, "panic", func(context.Context, peer.Name, string) (int, error) { panic("boom") })
		require.EqualError(t, a.Call(t.Context(), 1, "panic", "", nil), `a: handler of "panic" panicked: boom`)

		began := time.Now()
		require.ErrorIs(t, a.Call(t.Context(), 3, "upper", "x", &out), ErrNoAnswer)
		require.Equal(t, 5*time.Second, time.Since(began))
		require.ErrorIs(t, a.Call(t.Context(), 4, "upper", "x", &out), gossip.ErrUnreachable)
		require.Empty(t, a.waiting)
	})
}

// TestWireFormat pins the format that released versions of weaver use.
func TestWireFormat(t *testing.T) {
	require.Equal(t, "\x01\x00\x00\x00\x00\x00\x00\x00\x07\x04host{}",
		string(message{kind: request, id: 7, method: "host", body: []byte("{}")}.encode()))
	require.Equal(t, "\x03\x00\x00\x00\x00\x00\x00\x00\x07\x04wait\x00\x00\x00\x00\x00\x00\x01\x00", string(notice(7, 256).encode()))
	require.Equal(t, "\x03\x00\x00\x00\x00\x00\x00\x00\x07\x00too many requests", string(refusal(7).encode()))
	require.Equal(t, []kind{2, 3, 4}, []kind{answer, failure, unknown})
}

func FuzzDecode(f *testing.F) {
	f.Add(message{kind: request, id: 7, method: "host", body: []byte("{}")}.encode())
	f.Add([]byte{1, 0, 0, 0, 0, 0, 0, 0, 0, 200})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decode(b)
		if err == nil {
			require.Equal(t, b, m.encode())
		}
	})
}
