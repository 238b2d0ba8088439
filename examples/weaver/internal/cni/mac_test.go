package cni

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

var macRequests = []struct{ config, args, want, refusal string }{
	{config: `{}`},
	{config: `{"network":"shop"}`, args: "MAC=02:00:00:00:00:01"},
	{config: `{"capabilities":{"mac":false}}`, args: "MAC=02:00:00:00:00:01"},
	{config: `{"capabilities":{"ips":true}}`, args: "MAC=02:00:00:00:00:01", want: "02:00:00:00:00:01"},
	{config: `{"args":5}`, args: "MAC="},
	{config: `{"args":{"cni":[]}}`, args: "IgnoreUnknown=1;MAC=02-AB-00-00-00-01", want: "02:ab:00:00:00:01"},
	{config: `{"args":{"cni":{"mac":"02:00:00:00:00:02"}}}`, args: "MAC=02:00:00:00:00:01", want: "02:00:00:00:00:02"},
	{config: `{"args":{"cni":{"mac":"02:00:00:00:00:02"}},"runtimeConfig":{"mac":" 00:50:56:00:00:03"}}`, want: "00:50:56:00:00:03"},

	{config: `{"args":{"cni":{"mac":5}}}`, refusal: "args.cni.mac"},
	{config: `{"runtimeConfig":{"mac":"web"}}`, args: "MAC=02:00:00:00:00:01", refusal: `runtimeConfig.mac: invalid MAC address "web"`},
	{config: `{}`, args: "MAC=01:00:5e:00:00:01", refusal: "MAC in CNI_ARGS: invalid"},
	{config: `{}`, args: "MAC=ff:ff:ff:ff:ff:ff", refusal: "invalid MAC address"},
	{config: `{}`, args: "MAC=00:00:00:00:00:00", refusal: "invalid MAC address"},
	{config: `{}`, args: "MAC=02:00:00:00:00:00:00:01", refusal: "invalid MAC address"},
}

func TestRequestedMAC(t *testing.T) {
	for _, test := range macRequests {
		c, err := parseConfig([]byte(test.config))
		require.NoError(t, err, test)

		mac, err := c.requestedMAC(test.args)
		if test.refusal != "" {
			require.ErrorContains(t, err, test.refusal, test)
			continue
		}
		require.NoError(t, err, test)
		require.Equal(t, test.want, mac, test)
	}
}

func FuzzRequestedMAC(f *testing.F) {
	for _, test := range macRequests {
		f.Add(test.config, test.args)
	}

	f.Fuzz(func(t *testing.T, config, args string) {
		c, err := parseConfig([]byte(config))
		if err != nil {
			return
		}
		text, err := c.requestedMAC(args)
		if err != nil || text == "" {
			return
		}

		mac, err := net.ParseMAC(text)
		require.NoError(t, err)
		require.Len(t, mac, 6)
		require.Zero(t, mac[0]&1, "the group bit")
	})
}
