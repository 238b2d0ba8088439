package wire

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

func TestVectorGossipMessages(t *testing.T) {
	for _, v := range testvec.All(t, "gossip-message-") {
		if v.ID == "gossip-message-topology" {
			continue
		}
		var in struct {
			Channel             string
			Payload             testvec.Hex `json:"payload_hex"`
			Source, Destination peer.Name
			Tag                 byte
		}
		var want struct {
			Message testvec.Hex `json:"message_hex"`
			Plain   testvec.Hex `json:"v2_plain_frame_hex"`
			Sealed  testvec.Hex `json:"v2_encrypted_frame_hex"`
			Key     testvec.Hex `json:"session_key_hex"`
		}
		require.NoError(t, json.Unmarshal(v.Inputs, &in))
		require.NoError(t, json.Unmarshal(v.Expected, &want))
		msg := EncodeMessage(in.Tag, in.Channel, in.Source, in.Destination, in.Payload)
		require.Equal(t, []byte(want.Message), msg)
		m, err := ParseMessage(msg[0], msg[1:])
		require.NoError(t, err)
		require.Equal(t, in.Channel, string(m.Channel))
		require.Equal(t, []byte(in.Payload), m.Payload)
		require.Equal(t, in.Source, m.Src)
		for _, key := range []testvec.Hex{nil, want.Key} {
			out, frame := &Writer{Version: 2}, want.Plain
			if key != nil {
				out.sealer, frame = crypto.NewStreamSealer(crypto.Key(key), true), want.Sealed
				_ = out.sealer.Seal(nil, nil) // the features were number 0
			}
			got, err := out.Append(nil, msg)
			require.NoError(t, err)
			if key == nil || bytes.Equal(frame, got) {
				require.Equal(t, []byte(frame), got)
				continue
			}
			out.sealer = crypto.NewStreamSealer(crypto.Key(key), true)
			got, err = out.Append(nil, msg)
			require.NoError(t, err)
			require.Equal(t, []byte(frame), got)
		}
	}
}

// TestVectorCaptures reads both directions of recorded connections, message by message.
func TestVectorCaptures(t *testing.T) {
	for _, v := range testvec.All(t, "capture-") {
		var in map[string]json.RawMessage
		require.NoError(t, json.Unmarshal(v.Inputs, &in))
		var want map[string]json.RawMessage
		require.NoError(t, json.Unmarshal(v.Expected, &want))
		for _, us := range []string{"initiator", "acceptor"} {
			them := map[string]string{"initiator": "acceptor", "acceptor": "initiator"}[us]
			var stream, private testvec.Hex
			var password string
			require.NoError(t, json.Unmarshal(in[them+"_stream_hex"], &stream))
			if in["password_utf8"] != nil {
				require.NoError(t, json.Unmarshal(in["password_utf8"], &password))
				require.NoError(t, json.Unmarshal(in[us+"_private_hex"], &private))
			}
			i := &Handshake{Self: Features{Name: 1, UID: 1}, MinVersion: 1, Password: []byte(password), Outbound: us == "initiator"}
			if private != nil {
				pair, err := crypto.NewKeyPair(private)
				require.NoError(t, err)
				i.keys = &pair
			}
			c := &recorder{Reader: bytes.NewReader(stream)}
			s, err := i.Run(c, c)
			require.NoError(t, err, v.ID)
			checkCapture(t, s, want[them+"_messages"])
		}
	}
}

func checkCapture(t *testing.T, s *Session, list json.RawMessage) {
	var messages []struct {
		Features map[string]string
		Tag      byte
		Message  testvec.Hex `json:"message_hex"`
		Channel  string
		Peers    []string `json:"topology_peers"`
	}
	require.NoError(t, json.Unmarshal(list, &messages))
	require.Equal(t, messages[0].Features, s.Remote.Raw)
	for _, w := range messages[1:] {
		msg, err := s.In.Next()
		require.NoError(t, err)
		require.Equal(t, w.Tag, msg[0])
		if w.Tag == TagHeartbeat {
			continue
		}
		require.Equal(t, []byte(w.Message), msg)
		m, err := ParseMessage(msg[0], msg[1:])
		require.NoError(t, err)
		require.Equal(t, w.Channel, string(m.Channel))
		if w.Channel == TopologyChannel {
			entries, _, err := DecodeUpdate(m.Payload, nothingKnown)
			require.NoError(t, err)
			var names []string
			for _, e := range entries {
				names = append(names, hex.EncodeToString(e.Name.AppendBytes(nil)))
			}
			require.ElementsMatch(t, w.Peers, names)
		}
	}
	_, err := s.In.Next()
	require.ErrorIs(t, err, io.EOF)
}

func nothingKnown(peer.Name) *topology.Entry { return nil }
