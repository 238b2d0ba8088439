package dnsserver

import (
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// incompleteZone never finishes loading.
type incompleteZone struct{ wildcardZone }

func (incompleteZone) Ready() bool { return false }

func TestDomainAlias(t *testing.T) {
	a := answerer{zone: wildcardZone{}, domain: defaultDomain, shuffle: func(int, func(i, j int)) {}}
	query := func(name string) *dns.Msg { return new(dns.Msg).SetQuestion(name, dns.TypeA) }
	ask := func(name string) *dns.Msg {
		reply, _ := a.answer(query(name), dns.MinMsgSize)
		return reply
	}

	require.Equal(t, "db.eu.Weave.INTERNAL.\t0\tIN\tA\t10.32.0.7", ask("db.eu.Weave.INTERNAL.").Answer[0].String())
	for name, rcode := range map[string]int{"weave.internal.": dns.RcodeSuccess, "no.weave.internal.": dns.RcodeNameError} {
		response := ask(name)
		require.Equal(t, rcode, response.Rcode, name)
		require.Equal(t, "weave.internal.", response.Ns[0].Header().Name, name)
	}
	for _, name := range []string{"db.eu.unweave.internal.", `db.eu\.weave.internal.`, "weave.internal.example."} {
		require.Nil(t, ask(name), "%s is forwarded", name)
	}

	a.zone = incompleteZone{}
	for name, waits := range map[string]bool{"no.weave.internal.": true, "db.eu.weave.internal.": false, "weave.internal.": false} {
		require.Equal(t, waits, a.mustWait(query(name)), name)
	}

	a.domain = "corp.local."
	require.Nil(t, ask("db.eu.weave.internal."))
	require.Nil(t, ask("db.eu.corp.internal."))
}
