package pake

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/ratelimit"
)

// A specRun is a second implementation of docs/protocol/conn.md. It shares only the key exchange with
// Conn, and that exchange has vectors of its own.
type specRun struct {
	streams map[string][]byte // all that each role sends
	table   strings.Builder   // the rows of section 5
}

const specRecords = 32769

func (s *specRun) row(name string, value []byte) {
	fmt.Fprintf(&s.table, "| %s | `%x` |\n", name, value)
}

// handshake follows section 1, and returns the session key.
func (s *specRun) handshake(t *testing.T) []byte {
	hello := []byte("overweave conn 1\x0a")
	context := slices.Concat(hello, []byte("example"))
	message := func(m []byte) []byte { return append([]byte{byte(len(m) >> 8), byte(len(m))}, m...) }

	random := seeded("conn")
	initiator, offer := start([]byte("correct horse"), context, random)
	_, answer, err := respond(list("correct horse"), context, offer, random)
	require.NoError(t, err)
	result, confirmation, err := initiator.Finish(answer)
	require.NoError(t, err)

	first := slices.Concat(hello, message(offer))
	second := slices.Concat(hello, message(answer))
	third := message(confirmation)
	require.Len(t, first, 1251)
	require.Len(t, second, 1107+64)
	s.streams = map[string][]byte{"client": slices.Concat(first, third), "server": second}

	firstSum, secondSum := sha256.Sum256(first), sha256.Sum256(second)
	s.row("SHA-256 of the client's first 1,251 bytes", firstSum[:])
	s.row("SHA-256 of the server's first 1,171 bytes", secondSum[:])
	s.row("`message(confirmation)`", third)
	s.row("Session key", result.Key[:])
	return result.Key[:]
}

// records follows sections 2 and 3 for one direction.
func (s *specRun) records(t *testing.T, role string, chain []byte) {
	var aead cipher.AEAD
	for count := range uint64(specRecords + 1) {
		if count%32768 == 0 {
			keys, err := hkdf.Key(sha256.New, chain, nil, "overweave conn "+role, 64)
			require.NoError(t, err)
			block, err := aes.NewCipher(keys[32:])
			require.NoError(t, err)
			aead, err = cipher.NewGCM(block)
			require.NoError(t, err)

			chain = keys[:32]
			s.row(fmt.Sprintf("Key of the %s from record %d", role, count), keys[32:])
		}

		payload := []byte("hello")
		if count == specRecords {
			payload = nil
		}
		length := []byte{0, byte(len(payload))}
		nonce := binary.BigEndian.AppendUint64(make([]byte, 4), count)
		record := slices.Concat(length, aead.Seal(nil, nonce, payload, length))

		s.streams[role] = append(s.streams[role], record...)
		if count < 2 || count >= 32768 {
			s.row(fmt.Sprintf("Record %d of the %s", count, role), record)
		}
	}
}

// TestConnVectors checks that the protocol page prints the values of the second implementation, and
// that a Conn sends exactly that implementation's streams and accepts them.
func TestConnVectors(t *testing.T) {
	var spec specRun
	key := spec.handshake(t)
	spec.records(t, "client", key)
	spec.records(t, "server", key)

	const path, heading = "../../docs/protocol/conn.md", "| Name | Value |\n| --- | --- |\n"
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	text, table, found := strings.Cut(strings.ReplaceAll(string(page), "\r\n", "\n"), heading)
	require.True(t, found)
	if *update {
		table = spec.table.String()
		require.NoError(t, os.WriteFile(path, []byte(text+heading+table), 0o644))
	}
	require.Equal(t, spec.table.String(), table)

	// The client goes first, so the two ends draw their random values in the documented order.
	config, random := Config{Password: "correct horse", Context: "example"}, seeded("conn")
	for _, roles := range [][2]string{{"client", "server"}, {"server", "client"}} {
		own, remote := roles[0], roles[1]
		wire := &memoryConn{input: bytes.NewReader(spec.streams[remote])}
		conn := newConn(wire, handshake{config: config, client: own == "client", entropy: random, guesses: new(ratelimit.Guesses)})

		for range specRecords {
			require.NoError(t, writeErr(conn, []byte("hello")))
		}
		require.NoError(t, conn.CloseWrite())
		require.True(t, bytes.Equal(spec.streams[own], wire.written.Bytes()), "the %s sends other bytes", own)

		got, err := io.ReadAll(conn)
		require.NoError(t, err)
		require.True(t, string(got) == strings.Repeat("hello", specRecords), "the %s reads other data", own)
	}
}
