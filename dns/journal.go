package dns

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"time"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/mesh/peer"
)

// This file defines the format of Memory.File. The file is a journal, so that a change costs the size of one
// peer's entries and not the size of the table. Numbers are big-endian, and times are in Unix milliseconds.
//
//	file  = header batch...
//	batch = length(4) time(8) peers(4) part... CRC-32(4)
//	part  = origin(6) since(8) length(4) entry...
//
// The length and the checksum of a batch cover the fields between them. A part replaces the earlier parts
// of its origin.

var errJournal = errors.New("the file is damaged")

// A batch is one update of the file.
type batch struct {
	at    time.Time // when the table had these entries
	peers int       // the size of the mesh, including the peers whose entries are held
	parts map[peer.Name]part
}

// A part holds the live entries of one origin.
type part struct {
	since time.Time // see absence; zero if the origin is a member
	list  []byte    // from Table.appendLive
}

// journalHeader returns the beginning of the file. A file that begins differently has another format, or
// belongs to another peer or epoch.
func journalHeader(self peer.Name, epoch string) []byte {
	b := self.AppendBytes([]byte("overweave names 1\n"))
	b = binary.AppendUvarint(b, uint64(len(epoch)))
	return append(b, epoch...)
}

func (u batch) appendTo(b []byte) []byte {
	const lengthSize = 4
	b = append(b, make([]byte, lengthSize)...)
	start := len(b)
	b = binary.BigEndian.AppendUint64(b, uint64(u.at.UnixMilli()))
	b = binary.BigEndian.AppendUint32(b, uint32(u.peers))
	for origin, p := range u.parts {
		b = origin.AppendBytes(b)
		b = binary.BigEndian.AppendUint64(b, uint64(p.since.UnixMilli()))
		b = binary.BigEndian.AppendUint32(b, uint32(len(p.list)))
		b = append(b, p.list...)
	}
	binary.BigEndian.PutUint32(b[start-lengthSize:], uint32(len(b)-start))
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b[start:]))
}

// replayJournal combines the batches of a file, or returns the zero batch if the file has another header.
// The lists in the result are slices of data.
//
// It rejects the whole file if any batch is damaged, because the earlier batches alone would bring back
// names that have been removed since.
func replayJournal(data, header []byte) (batch, error) {
	data, ours := bytes.CutPrefix(data, header)
	if !ours {
		return batch{}, nil
	}
	all := batch{parts: map[peer.Name]part{}}
	for r := cursor.New(data); r.Len() > 0; {
		body := r.Next(r.BigEndian(4))
		sum := uint32(r.BigEndian(4))
		if r.Bad() || sum != crc32.ChecksumIEEE(body) || !all.apply(body) {
			return batch{}, errJournal
		}
	}
	return all, nil
}

// apply updates u with the body of a later batch, and reports whether the body is valid.
func (u *batch) apply(body []byte) bool {
	r := cursor.New(body)
	u.at = time.UnixMilli(int64(r.BigEndian(8)))
	u.peers = int(r.BigEndian(4))
	for r.Len() > 0 && !r.Bad() {
		origin := peer.Name(r.BigEndian(peer.NameSize))
		since := time.UnixMilli(int64(r.BigEndian(8)))
		u.parts[origin] = part{since, r.Next(r.BigEndian(4))}
		r.Require(origin.IsValid())
	}
	return !r.Bad()
}
