package ipfix

import (
	"encoding/binary"
	"time"
)

const (
	version       = 10
	headerLen     = 16
	setHeaderLen  = 4
	templateSetID = 2
	// maxMessage leaves room for IPv6, UDP and a tunnel in a packet of 1,500 bytes.
	maxMessage = 1400
)

// message is an IPFIX message that is being built (RFC 7011, section 3).
type message struct {
	data     []byte
	set      int // offset of the last set
	records  uint32
	sequence uint32
}

func (m *message) fits(record []byte) bool { return len(m.data)+setHeaderLen+len(record) <= maxMessage }

// add appends a record to a set with the given ID.
func (m *message) add(setID uint16, record []byte) {
	if m.data == nil {
		m.data = make([]byte, headerLen, maxMessage)
	}
	if m.set == 0 || binary.BigEndian.Uint16(m.data[m.set:]) != setID {
		m.set = len(m.data)
		m.data = append(binary.BigEndian.AppendUint16(m.data, setID), 0, 0)
	}
	m.data = append(m.data, record...)
	binary.BigEndian.PutUint16(m.data[m.set+2:], uint16(len(m.data)-m.set))
	if setID != templateSetID {
		m.records++
	}
}

// finish fills in the header and returns the encoded message.
func (m *message) finish(now time.Time, domain uint32) []byte {
	binary.BigEndian.PutUint16(m.data, version)
	binary.BigEndian.PutUint16(m.data[2:], uint16(len(m.data)))
	binary.BigEndian.PutUint32(m.data[4:], uint32(now.Unix()))
	binary.BigEndian.PutUint32(m.data[8:], m.sequence)
	binary.BigEndian.PutUint32(m.data[12:], domain)
	return m.data
}

// templates returns a message with the templates of both address families.
func templates(sequence uint32) message {
	const enterpriseBit = 0x8000
	m := message{sequence: sequence}
	for _, id := range []uint16{template4, template6} {
		list := elements(id)
		b := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, id), uint16(len(list)))
		for _, e := range list {
			if e.enterprise == 0 {
				b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, e.id), e.size)
				continue
			}
			b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, e.id|enterpriseBit), e.size)
			b = binary.BigEndian.AppendUint32(b, e.enterprise)
		}
		m.add(templateSetID, b)
	}
	return m
}
