package rpc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// kind is the kind of a message.
type kind byte

const (
	request kind = iota + 1
	answer
	failure // the body is the text of the error
	unknown // the peer has no such method; the body is empty
)

const maxMethod = 64

// message is a request or the answer to one. It is encoded as the kind, the ID, the length and the text of the method, and the
// body.
type message struct {
	kind   kind
	id     uint64
	method string // of a request
	body   []byte
}

func (m message) encode() []byte {
	b := make([]byte, 0, 10+len(m.method)+len(m.body))
	b = binary.BigEndian.AppendUint64(append(b, byte(m.kind)), m.id)
	b = append(append(b, byte(len(m.method))), m.method...)
	return append(b, m.body...)
}

// noticeMethod marks a notice, which tells a peer how long the caller of a request will still wait. A
// notice has the kind failure.
const noticeMethod = "wait"

func notice(id uint64, wait time.Duration) message {
	return message{kind: failure, id: id, method: noticeMethod, body: binary.BigEndian.AppendUint64(nil, uint64(max(0, wait)))}
}

// wait returns the time in a notice. It reports false for any other message.
func (m message) wait() (time.Duration, bool) {
	if m.kind != failure || m.method != noticeMethod || len(m.body) != 8 {
		return 0, false
	}
	return time.Duration(binary.BigEndian.Uint64(m.body)), true
}

// handlerMethod marks a handler's failure that has the same text as a refusal.
const handlerMethod = "handler"

// fail returns the response to a request whose handler has failed.
func (m message) fail(err error) message {
	response := message{kind: failure, id: m.id, body: []byte(err.Error())}
	if response.isRefusal() {
		response.method = handlerMethod
	}
	return response
}

// refusal returns the response to a request for which no handler became free.
func refusal(id uint64) message {
	return message{kind: failure, id: id, body: []byte(errBusy.Error())}
}

func (m message) isRefusal() bool {
	return m.kind == failure && m.method == "" && string(m.body) == errBusy.Error()
}

var errMalformed = errors.New("malformed message")

func decode(b []byte) (m message, err error) {
	if len(b) < 10 || len(b) < 10+int(b[9]) || b[9] > maxMethod {
		return m, errMalformed
	}
	m = message{kind: kind(b[0]), id: binary.BigEndian.Uint64(b[1:]), method: string(b[10 : 10+b[9]]), body: b[10+b[9]:]}
	if m.kind < request || m.kind > unknown {
		return m, fmt.Errorf("%w: kind %d", errMalformed, m.kind)
	}
	return m, nil
}
