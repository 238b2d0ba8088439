package cni

import (
	"encoding/json"
	"fmt"
	"testing"

	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/stretchr/testify/require"
)

func TestDelegateOf(t *testing.T) {
	for config, want := range map[string]delegate{
		`{}`:                             "",
		`{"ipam":5}`:                     "",
		`{"ipam":{"type":"Weaver"}}`:     "",
		`{"ipam":{"type":"weave-ipam"}}`: "",
		`{"ipam":{"type":" dhcp","routes":"no"}}`: "dhcp",
	} {
		require.Equal(t, want, delegateOf([]byte(config)), config)
	}
}

func TestDelegateArgs(t *testing.T) {
	for args, want := range map[string]string{
		"":                          "",
		"IP=10.1.0.2;":              "IP=10.1.0.2",
		"WEAVE_NAM=db":              "WEAVE_NAM=db",
		"IP=10.1.0.2;WEAVE_NAME=db": "IgnoreUnknown=1;IP=10.1.0.2;WEAVE_NAME=db",
		"K8S_POD_NAME=db":           "IgnoreUnknown=1;K8S_POD_NAME=db",
	} {
		require.Equal(t, want, delegateArgs(args), args)
	}
}

// leaseRoutes maps a delegate's results to the container's routes, or to the error.
var leaseRoutes = map[string]string{
	`{"ips":[{"address":"10.1.0.2/24"}]}`: "",
	`{"ips":[{"address":"10.1.0.2/24","gateway":"10.1.0.1"},{"address":"fd00::2/64","gateway":"fd00::1"}]}`: "0.0.0.0/0 via 10.1.0.1; ::/0 via fd00::1; ",
	`{"ips":[{"address":"10.1.0.2/24","gateway":"10.1.0.1"}],"routes":[{"dst":"10.2.0.0/16"},{"dst":"10.3.0.0/16","gw":"10.1.0.9"},{"dst":"fd01::/64"}]}`: "" +
		"10.2.0.0/16 via 10.1.0.1; 10.3.0.0/16 via 10.1.0.9; fd01::/64 via <nil>; ",
	`{"ips":[]}`:     "the result has no address",
	`{"ips":[null]}`: "an element of a list in the result is null",
}

func describeLease(text string) (routes string) {
	var result types100.Result
	if err := json.Unmarshal([]byte(text), &result); err != nil {
		return err.Error()
	}
	l, err := newLease(result)
	if err != nil {
		return err.Error()
	}
	for _, r := range l.routes(true) {
		routes += fmt.Sprintf("%s via %s; ", &r.Dst, r.GW)
	}
	return routes
}

func TestLeaseRoutes(t *testing.T) {
	for text, want := range leaseRoutes {
		require.Equal(t, want, describeLease(text), text)
	}
}

// FuzzLease checks that no result of a delegate causes a panic.
func FuzzLease(f *testing.F) {
	for text := range leaseRoutes {
		f.Add(text)
	}
	f.Fuzz(func(_ *testing.T, text string) { describeLease(text) })
}
