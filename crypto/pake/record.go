package pake

import (
	"encoding/binary"
	"sync"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/gcmchain"
)

// This file implements the record format in section 2 of docs/protocol/conn.md.

const (
	clientLabel = "overweave conn client"
	serverLabel = "overweave conn server"

	headerSize     = 2
	recordOverhead = headerSize + crypto.Overhead

	// maxPayload is the same as in TLS. A receiver can use a record only when all of it has arrived, so
	// larger records would add delay on slow paths.
	maxPayload = 16 << 10

	// batchRecords is the number of full records in one read or write of the underlying connection.
	// System calls cost more than encryption, so it pays to make few of them.
	batchRecords = 4
)

// A buffer holds a batch of records. Connections borrow these buffers only while data is in transit.
type buffer [batchRecords * (maxPayload + recordOverhead)]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// appendRecord seals payload as the next record. An empty payload makes the close record.
func appendRecord(dst []byte, chain *gcmchain.Chain, payload []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(payload)))
	return chain.Seal(dst, payload, dst[len(dst)-headerSize:])
}

// payloadSize returns the length field of the record at the start of b, or 0 if b is too short.
func payloadSize(b []byte) int {
	if len(b) < headerSize {
		return 0
	}
	return int(binary.BigEndian.Uint16(b))
}
