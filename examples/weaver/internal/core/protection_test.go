package core

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/protection"
)

func TestEncryptionGaps(t *testing.T) {
	for _, tt := range []struct {
		password, trusted, variable, want string
		flag, mistake                     bool
	}{
		{variable: "WEAVER_FLAGS=--expose"},
		{variable: "DB_PASSWORD=secret"},
		{variable: "WEAVER_PASSWORD=secret", password: "secret"},
		{variable: "WEAVER_PASSWORD=secret", want: `"WEAVER_PASSWORD" is ignored`, mistake: true},
		{variable: "weave_password=secret", want: "is ignored", mistake: true},
		{variable: "WAEVE_PASSWORD=secret", want: "is ignored", mistake: true},
		{variable: "WEAVE_PASSWORD_FILE=/secret", want: "is ignored", mistake: true},
		{variable: "export WEAVE_PASSWORD=secret", want: "is ignored", mistake: true},
		{variable: "\uFEFFWEAVE_PASSWORD=secret", want: `\ufeffWEAVE_PASSWORD`, mistake: true},
		{variable: "WEAVE_PASSWORD=", want: "set but empty"},
		{flag: true, want: "--password is empty"},
		{trusted: "10.0.0.0/8", want: "no password is set"},
		{password: "secret", trusted: "10.0.0.0/8 0.0.0.0/1 192.0.2.1/32"},
	} {
		c := Config{Password: []byte(tt.password)}
		for _, s := range strings.Fields(tt.trusted) {
			c.TrustedSubnets = append(c.TrustedSubnets, netip.MustParsePrefix(s))
		}
		c.PasswordSlips = protection.FindSlips(tt.flag, []string{tt.variable})
		gaps := EncryptionGaps(c)
		if tt.want == "" {
			require.Empty(t, gaps, tt)
			continue
		}
		require.Len(t, gaps, 1, tt)
		require.Contains(t, gaps[0].Text, tt.want)
		require.NotContains(t, gaps[0].Text, "secret")
		require.Equal(t, tt.mistake, gaps[0].Mistake, tt)
	}
}

func TestPasswordSurplus(t *testing.T) {
	for password, want := range map[string]string{
		"": "", "secret": "", "open sesame": "", `"`: "", `a"`: "",
		"secret\n": "a line break at its end", "secret\r\n": "a line break at its end", "\uFEFFsecret": "a byte-order mark at its beginning",
		" secret": "white space around it", `"secret"`: "quotes around it", "'a'": "quotes around it",
		"#a#b": "", "secret  # rotated in May": "a comment at its end", "# to do": "a comment at its end",
	} {
		require.Equal(t, want, PasswordSurplus(password), "%q", password)
	}
}
