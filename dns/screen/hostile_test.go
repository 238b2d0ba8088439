package screen

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

func flattened(t *testing.T, response []byte) *dns.Msg {
	raw, err := Verdict{Restricted: true}.Apply(response, queried, dns.MinMsgSize)
	require.NoError(t, err)
	require.LessOrEqual(t, len(raw), dns.MinMsgSize)

	msg := new(dns.Msg)
	require.NoError(t, msg.Unpack(raw))
	return msg
}

// A record that is learned can open the way to its address.
func TestRecordsThatAreNotLearned(t *testing.T) {
	for name, response := range map[string]string{
		"another class":          "api.shop.example. 30 CH A 192.0.2.1",
		"dot inside a label":     `api\.shop.example. 30 A 192.0.2.1`,
		"DNAME of a mere suffix": "hop.example. 30 DNAME cdn.net.",
	} {
		raw := example{qtype: dns.TypeA, response: response}.packed(t, false)
		require.Empty(t, recordsOf(raw, queried), name)
	}
}

func TestResponseWaitsForLearn(t *testing.T) {
	failure := errors.New("rules not written")
	v := Verdict{Learn: func([]Record) error { return failure }}

	_, err := v.Apply(examples["plain"].packed(t, true), queried, dns.MinMsgSize)
	require.ErrorIs(t, err, failure)
}

func TestRestrictedClientGetsNoPartOfResponse(t *testing.T) {
	raw := examples["chain out of order"].packed(t, true)

	_, err := Verdict{Restricted: true}.Apply(raw[:len(raw)/2], queried, dns.MinMsgSize)
	require.Error(t, err)
}

func TestOnlyEndOfChainGetsQueriedName(t *testing.T) {
	e := example{qtype: dns.TypeA, response: alias + "; edge.cdn.net. 60 A 192.0.2.1; db.example. 60 A 192.0.2.2"}
	msg := e.message(t, e.response)
	msg.AuthenticatedData = true
	raw, err := msg.Pack()
	require.NoError(t, err)

	flat := flattened(t, raw)
	require.Equal(t, e.message(t, "api.shop.example. 60 A 192.0.2.1").Answer[0].String(), flat.Answer[0].String())
	require.Len(t, flat.Answer, 1)
	require.False(t, flat.AuthenticatedData, "nobody has signed the rewritten record")
}

func TestFlatResponseFitsLimit(t *testing.T) {
	records := []string{alias}
	for i := range 40 {
		records = append(records, fmt.Sprint("edge.cdn.net. 60 A 192.0.2.", i))
	}

	raw := example{qtype: dns.TypeA, response: strings.Join(records, "; ")}.packed(t, true)
	require.True(t, flattened(t, raw).Truncated)
}
