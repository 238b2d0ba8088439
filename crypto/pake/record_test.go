package pake

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/gcmchain"
	"github.com/overweave/overweave/internal/base/ratelimit"
)

// A memoryConn returns the bytes that were written to it, and then io.EOF. If input is set, it reads
// from input instead.
type memoryConn struct {
	net.Conn
	input   io.Reader
	written bytes.Buffer
}

func (*memoryConn) RemoteAddr() net.Addr { return nil }
func (m *memoryConn) Read(p []byte) (int, error) {
	if m.input != nil {
		return m.input.Read(p)
	}
	return m.written.Read(p)
}

func (m *memoryConn) Write(p []byte) (int, error)      { return m.written.Write(p) }
func (m *memoryConn) Close() error                     { return nil }
func (m *memoryConn) SetReadDeadline(time.Time) error  { return nil }
func (m *memoryConn) SetWriteDeadline(time.Time) error { return nil }

// segments limits each read to a random size, which may be zero.
type segments struct {
	io.Reader
	random *rand.Rand
}

func (s segments) Read(p []byte) (int, error) {
	return s.Reader.Read(p[:min(len(p), randomSize(s.random))])
}

// randomSize returns a size below 128 KiB. Small sizes are as likely as large sizes.
func randomSize(random *rand.Rand) int { return random.IntN(1 << random.IntN(18)) }

var recordKey = crypto.Key{1}

// newRecordReader returns a reader for the records that a client has sealed with recordKey.
func newRecordReader(input io.Reader) io.Reader {
	r := &reader{conn: &memoryConn{input: input}, abort: func() {}, chain: gcmchain.New(recordKey, clientLabel)}
	r.idle = make([]byte, idleBufferSize)
	return &Conn{in: r, startHandshake: func() {}}
}

// sealAll returns a record for each payload, followed by the close record.
func sealAll(label string, payloads ...[]byte) (records [][]byte) {
	chain := gcmchain.New(recordKey, label)
	for _, payload := range payloads {
		records = append(records, appendRecord(nil, chain, payload))
	}
	return append(records, appendRecord(nil, chain, nil))
}

func TestAnySegmentation(t *testing.T) {
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		wire := new(memoryConn)
		w := &writer{conn: wire, chain: gcmchain.New(recordKey, clientLabel)}

		var want []byte
		for range 30 {
			data := randomData(randomSize(random))
			n, err := w.write(data)
			require.NoError(t, err)
			require.Len(t, data, n)
			want = append(want, data...)
		}
		require.NoError(t, w.closeWrite())

		// Some connections return their last bytes together with io.EOF.
		var input io.Reader = segments{wire, random}
		if seed%3 == 0 {
			input = iotest.DataErrReader(input)
		}
		got, err := io.ReadAll(segments{newRecordReader(input), random})
		require.NoError(t, err, "seed %d", seed)
		require.True(t, bytes.Equal(want, got), "seed %d", seed)
	}
}

// TestRearrangedRecords drops, repeats, swaps and reflects records. The reader must return exactly the
// data before the first change, and must not recover.
func TestRearrangedRecords(t *testing.T) {
	for seed := range uint64(400) {
		random := rand.New(rand.NewPCG(seed, 0))
		var payloads [][]byte
		for range 5 {
			payloads = append(payloads, randomData(1+randomSize(random)%maxPayload))
		}
		records := sealAll(clientLabel, payloads...)

		at := random.IntN(len(payloads))
		switch seed % 4 {
		case 0:
			records = slices.Delete(records, at, at+1)
		case 1:
			at++
			records = slices.Insert(records, at, records[random.IntN(at)])
		case 2:
			records[at], records[at+1] = records[at+1], records[at]
		case 3:
			records[at] = sealAll(serverLabel, payloads...)[at]
		}

		r := newRecordReader(segments{bytes.NewReader(slices.Concat(records...)), random})
		got, err := io.ReadAll(r)
		require.ErrorIs(t, err, crypto.ErrOpen, "seed %d", seed)
		require.True(t, bytes.Equal(slices.Concat(payloads[:at]...), got), "seed %d", seed)
		_, err = r.Read(make([]byte, 1))
		require.ErrorIs(t, err, crypto.ErrOpen, "seed %d", seed)
	}
}

// countedReads counts the calls of Read.
type countedReads struct {
	io.Reader
	count int
}

func (c *countedReads) Read(p []byte) (int, error) {
	c.count++
	return c.Reader.Read(p)
}

func TestLargeRecordsNeedOneRead(t *testing.T) {
	for _, size := range []int{5000, maxPayload} {
		wire := new(memoryConn)
		w := &writer{conn: wire, chain: gcmchain.New(recordKey, clientLabel)}
		reads := &countedReads{Reader: wire}
		r := newRecordReader(reads)

		data := make([]byte, size)
		for range 10 {
			_, err := w.write(data)
			require.NoError(t, err)
			_, err = io.ReadFull(r, data)
			require.NoError(t, err)
		}
		require.Equal(t, 11, reads.count, "only the first record of %d bytes needs a second read", size)
	}
}

func TestOversizedRecord(t *testing.T) {
	records := sealAll(clientLabel, make([]byte, maxPayload+1))
	_, err := io.ReadAll(newRecordReader(bytes.NewReader(records[0])))
	require.ErrorIs(t, err, crypto.ErrOpen)
}

// A recording holds all that each end has sent on one connection. The ends have seeded entropy, so a
// new end with the same seed accepts the stream of the other end.
type recording struct{ client, server []byte }

const recordedData = "one two"

func seededConn(conn net.Conn, client bool) *Conn {
	seed := map[bool]string{true: "client", false: "server"}[client]
	return newConn(conn, handshake{config: testConfig, client: client, entropy: seeded(seed), guesses: new(ratelimit.Guesses)})
}

// A tap keeps a copy of the bytes that are written to a connection.
type tap struct {
	net.Conn
	sent []byte
}

func (t *tap) Write(p []byte) (int, error) {
	t.sent = append(t.sent, p...)
	return t.Conn.Write(p)
}

func record(t testing.TB) recording {
	a, b := tcpPair(t)
	clientTap, serverTap := &tap{Conn: a}, &tap{Conn: b}
	client, server := seededConn(clientTap, true), seededConn(serverTap, false)
	_, err := shakeHands(client, server)
	require.NoError(t, err)

	for _, c := range []*Conn{client, server} {
		require.NoError(t, writeErr(c, []byte(recordedData[:4])))
		require.NoError(t, writeErr(c, []byte(recordedData[4:])))
		require.NoError(t, c.CloseWrite())
	}
	return recording{clientTap.sent, serverTap.sent}
}

// inputOf returns the stream that the client or the server has received.
func (r recording) inputOf(client bool) []byte {
	if client {
		return r.server
	}
	return r.client
}

// replay feeds input to a new end. That end may return only a prefix of the recorded data, and may
// reach io.EOF only if input starts with the unmodified stream.
func (r recording) replay(t *testing.T, client bool, input []byte) error {
	got, err := io.ReadAll(seededConn(&memoryConn{input: bytes.NewReader(input)}, client))
	require.True(t, bytes.HasPrefix([]byte(recordedData), got), "read %q", got)

	if bytes.HasPrefix(input, r.inputOf(client)) {
		require.NoError(t, err)
		require.Equal(t, recordedData, string(got))
		return nil
	}

	known := []error{ErrPassword, ErrMalformed, crypto.ErrOpen, io.ErrUnexpectedEOF}
	require.True(t, slices.ContainsFunc(known, func(e error) bool { return errors.Is(err, e) }), "error %v", err)
	require.NotErrorIs(t, err, io.EOF)
	return err
}

func TestDamageAtEveryByte(t *testing.T) {
	r := record(t)
	random := rand.New(rand.NewPCG(1, 0))
	for _, client := range []bool{true, false} {
		stream := r.inputOf(client)
		require.NoError(t, r.replay(t, client, stream))

		for i := range stream {
			require.ErrorIs(t, r.replay(t, client, stream[:i]), io.ErrUnexpectedEOF, "cut at %d", i)

			modified := slices.Clone(stream)
			modified[i] ^= 1 << random.IntN(8)
			require.Error(t, r.replay(t, client, modified), "modified at %d", i)
		}
	}
}

func TestReplayedConnection(t *testing.T) {
	r := record(t)
	client := Client(&memoryConn{input: bytes.NewReader(r.server)}, testConfig)
	require.ErrorIs(t, client.HandshakeContext(context.Background()), ErrPassword)
	server := Server(&memoryConn{input: bytes.NewReader(r.client)}, testConfig)
	require.ErrorIs(t, server.HandshakeContext(context.Background()), ErrPassword)
}

// FuzzConn feeds arbitrary input to a client or a server. The input follows the first keep bytes of a
// valid stream, which lets the fuzzer get past the handshake to the records.
func FuzzConn(f *testing.F) {
	r := record(f)
	for _, client := range []bool{true, false} {
		stream := r.inputOf(client)
		records := len(stream) - len(recordedData) - 3*recordOverhead
		for _, keep := range []int{0, len(greeting), records, len(stream) - recordOverhead} {
			f.Add(client, uint16(keep), stream[keep:])
		}
	}

	f.Fuzz(func(t *testing.T, client bool, keep uint16, rest []byte) {
		stream := r.inputOf(client)
		r.replay(t, client, slices.Concat(stream[:min(int(keep), len(stream))], rest))
	})
}
