package docker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
)

func TestUnusedTLSFiles(t *testing.T) {
	for tls, gaps := range map[proxy.TLS]int{
		{}: 0, {Verify: true, CA: "ca"}: 0, {Enabled: true, Cert: "cert"}: 1,
		{Enabled: true, CA: "ca"}: 2, {Cert: "cert", Key: "key"}: 1,
	} {
		require.Len(t, Config{Proxy: true, TLS: tls}.Gaps(), gaps, tls)
	}
}

func TestProxyOnTCP(t *testing.T) {
	daemon := core.Config{DBPrefix: "/var/lib/weaver/"}
	for name, tt := range map[string]struct {
		config Config
		open   bool
	}{
		"default":             {Config{}, false},
		"Unix socket":         {Config{Listen: []string{"unix:///run/a.sock", "/run/b.sock"}}, false},
		"verified":            {Config{Listen: []string{"tcp://0.0.0.0:2376"}, TLS: proxy.TLS{Verify: true}}, false},
		"loopback":            {Config{Listen: []string{"/run/a.sock", "127.0.0.1:2375"}}, true},
		"only encrypted":      {Config{Listen: []string{"tcp://0.0.0.0:2376"}, TLS: proxy.TLS{Enabled: true}}, true},
		"TLS without address": {Config{TLS: proxy.TLS{Enabled: true}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			c := tt.config
			c.Proxy = true
			if !tt.open {
				require.NoError(t, c.Validate(daemon))
				require.Empty(t, c.Gaps())
				return
			}

			require.ErrorContains(t, c.Validate(daemon), "--allow-open-proxy")
			c.AllowOpenProxy = true
			require.NoError(t, c.Validate(daemon))
			require.Len(t, c.Gaps(), 1)
		})
	}
}

func TestProxyFollowsDockerToTCPOnlyIfAsked(t *testing.T) {
	const upstream = "tcp://127.0.0.1:2375"

	addresses, _, err := Config{Proxy: true}.proxyListeners(upstream)
	require.NoError(t, err)
	require.Equal(t, []string{"unix://" + proxy.DefaultSocket}, addresses)

	open := Config{Proxy: true, AllowOpenProxy: true}
	addresses, _, err = open.proxyListeners(upstream)
	require.NoError(t, err)
	require.Equal(t, []string{"tcp://0.0.0.0:12375"}, addresses)
	require.Len(t, open.Gaps(), 1)
}

func TestTLSWithoutProxy(t *testing.T) {
	for _, tls := range []proxy.TLS{{Enabled: true}, {Verify: true}} {
		require.ErrorContains(t, Config{TLS: tls}.Validate(core.Config{}), "need --proxy")
	}
}
