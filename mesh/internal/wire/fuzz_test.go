package wire

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

func FuzzDecodeUpdate(f *testing.F) {
	for _, v := range testvec.All(f, "topology-update-") {
		var in struct {
			Update testvec.Hex `json:"update_hex"`
		}
		require.NoError(f, json.Unmarshal(v.Inputs, &in))
		f.Add([]byte(in.Update))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		entries, _, err := DecodeUpdate(b, nothingKnown)
		if err != nil {
			return
		}
		requireSame(t, entries, EncodeUpdate(entries), decodeUpdateAny)
		topo := topology.New(&topology.Entry{Name: 1, UID: 1}, rand.IntN)
		topo.Merge(entries, 2)
		topo.Rebuild(true)
		topo.Collect(topo.Graph())
		requireDigest(t, topo)
	})
}

func FuzzParseEntries(f *testing.F) {
	e := &topology.Entry{Name: 7, UID: 8, Version: 9, Nickname: "n", ShortID: 3, HasShortID: true, Port: 6783,
		Conns: topology.ConnList(topology.AppendConn(nil, topology.Conn{Remote: 5, Address: textAddress(f, "x")}))}
	f.Add(AppendEntry(nil, e, nil))
	base, next := listing(1, 2, 3, 4, 5, 6, 7, 9), listing(2, 2, 3, 5, 6, 7, 8, 9)
	f.Add(patched(base, next))
	f.Add(AppendEntry(nil, &topology.Entry{Name: 1, Details: topology.Profile{Meta: "m"}.Encode()}, nil))
	f.Add(appendStamp(nil, e))
	f.Add(WantMessage([]peer.Name{1, 2})[2:])
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, err := ParseEntries(b, knowing(base)); err == nil {
			requireSame(t, got.Fresh, appendEntries(got.Fresh), decodeEntries)
		}
		topo := topology.New(&topology.Entry{Name: 1, UID: 1}, rand.IntN)
		if stamps, err := ParseStamps(b); err == nil {
			topo.CompareVersions(stamps)
		}
		if names, err := ParseNames(b); err == nil {
			topo.CompareNames(names)
		}
		_, _ = ParseDigest(b)
	})
}

func FuzzMessages(f *testing.F) {
	for _, v := range testvec.All(f, "gossip-malformed") {
		var want struct {
			Results []struct {
				Message testvec.Hex `json:"message_hex"`
			}
		}
		require.NoError(f, json.Unmarshal(v.Expected, &want))
		for _, w := range want.Results {
			f.Add([]byte(w.Message))
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) == 0 || b[0] < TagGossip || b[0] > TagBroadcast {
			return
		}
		m, err := ParseMessage(b[0], b[1:])
		if err != nil {
			return
		}
		again, err := ParseMessage(m.Tag, EncodeMessage(m.Tag, string(m.Channel), m.Src, m.Dst, m.Payload)[1:])
		require.NoError(t, err)
		require.Equal(t, hex.EncodeToString(m.Payload), hex.EncodeToString(again.Payload))
		require.Equal(t, []any{string(m.Channel), m.Src, m.Dst}, []any{string(again.Channel), again.Src, again.Dst})
	})
}

// FuzzFrames reads a stream of frames. What it holds comes out as it would go in again.
func FuzzFrames(f *testing.F) {
	for _, v := range testvec.All(f, "plain-frames-v") {
		var want struct {
			Frames []struct {
				Frame testvec.Hex `json:"frame_hex"`
			}
			Pieces []struct {
				Stream testvec.Hex `json:"stream_hex"`
			} `json:"stream_pieces"` // of version 1
		}
		require.NoError(f, json.Unmarshal(v.Expected, &want))
		var stream []byte
		for _, w := range want.Frames {
			stream = append(stream, w.Frame...)
		}
		for _, w := range want.Pieces {
			stream = append(stream, w.Stream...)
		}
		require.NotEmpty(f, stream)
		f.Add(stream, v.ID == "plain-frames-v1")
	}
	f.Fuzz(func(t *testing.T, stream []byte, gob bool) {
		version := map[bool]int{true: 1, false: 2}[gob]
		r := NewReader(bytes.NewReader(stream))
		r.Version = version
		out := &Writer{Version: version}
		var again []byte
		var messages [][]byte
		for {
			msg, err := r.Next()
			if err != nil {
				break
			}
			messages = append(messages, msg)
			if again, err = out.Append(again, msg); err != nil {
				t.Fatal(err)
			}
		}
		r = NewReader(bytes.NewReader(again))
		r.Version = version
		for _, msg := range messages {
			got, err := r.Next()
			require.NoError(t, err)
			require.True(t, bytes.Equal(msg, got))
		}
	})
}

// FuzzIntroduction lets anything introduce itself.
func FuzzIntroduction(f *testing.F) {
	for _, v := range testvec.All(f, "refusals") {
		var want struct {
			Results []struct {
				Sends testvec.Hex `json:"client_sends_hex"`
			}
		}
		require.NoError(f, json.Unmarshal(v.Expected, &want))
		for _, w := range want.Results {
			f.Add([]byte(w.Sends), false)
			f.Add([]byte(w.Sends), true)
		}
	}
	for _, v := range testvec.All(f, "intro-v1") {
		var want struct {
			Sends testvec.Hex `json:"initiator_sends_hex"`
		}
		require.NoError(f, json.Unmarshal(v.Expected, &want))
		f.Add([]byte(want.Sends), strings.Contains(v.ID, "encrypted"))
	}
	f.Fuzz(func(t *testing.T, stream []byte, password bool) {
		i := Handshake{Self: Features{Name: 1, UID: 1}, MinVersion: 1}
		if password {
			i.Password = []byte("secret")
		}
		c := &recorder{Reader: strings.NewReader(string(stream))}
		s, err := i.Run(c, c)
		if err != nil {
			return
		}
		require.True(t, s.Remote.Name.IsValid())
		for err == nil {
			_, err = s.In.Next()
		}
	})
}
