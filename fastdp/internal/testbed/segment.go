package testbed

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/mesh/overlay"
)

// Segment splits a GSO frame as a network interface would. The frame must contain TCP over IPv4,
// without options in either header. If complete is false, Segment imitates a faulty interface and
// leaves the TCP checksums partial.
func Segment(frame []byte, segment int, complete bool) (out [][]byte) {
	const ipAt, tcpAt, payloadAt = overlay.HeaderLen, overlay.HeaderLen + 20, overlay.HeaderLen + 40
	for payload := frame[payloadAt:]; len(payload) > 0; payload = payload[segment:] {
		f := append(append([]byte(nil), frame[:payloadAt]...), payload[:segment]...)
		ip, tcp := f[ipAt:tcpAt], f[tcpAt:]
		binary.BigEndian.PutUint16(ip[2:], uint16(len(f)-ipAt))
		binary.BigEndian.PutUint16(ip[4:], uint16(len(out)))
		binary.BigEndian.PutUint16(ip[10:], 0)
		binary.BigEndian.PutUint16(ip[10:], checksum.Final(checksum.Sum(ip, 0)))
		binary.BigEndian.PutUint32(tcp[4:], uint32(len(out)*segment))
		if complete {
			binary.BigEndian.PutUint16(tcp[16:], 0)
			pseudoHeader := checksum.Sum(ip[12:20], uint32(ip[9])+uint32(len(tcp)))
			binary.BigEndian.PutUint16(tcp[16:], checksum.Final(checksum.Sum(tcp, pseudoHeader)))
		}
		out = append(out, f)
	}
	return out
}
