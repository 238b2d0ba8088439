package cni

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAccessRules(t *testing.T) {
	outbound := func(keys, args string) (string, error) {
		data := []byte(`{"name":"n"` + keys + `}`)
		c, err := parseConfig(data)
		require.NoError(t, err)
		_, to, err := c.accessRules(data, args)
		return to, err
	}
	for input, want := range map[[2]string]string{
		{`,"allowTo":"db:53/tcp,udp"`, ""}:                                                          "db:53/tcp,udp",
		{`,"allowto":"none"`, "IgnoreUnknown=1;"}:                                                   "none",
		{`,"allowTo":"none"`, "WEAVE_ALLOW_TO=@internet:443,@refuse;A=b"}:                           "@internet:443,@refuse",
		{`,"runtimeConfig":{"io.kubernetes.cri.pod-annotations":{"example.com/allow-to":"x"}}`, ""}: "",
	} {
		got, err := outbound(input[0], input[1])
		require.NoError(t, err, input)
		require.Equal(t, want, got, input)
	}
	for input, says := range map[[2]string]string{
		{`,"allow-to":"none"`, ""}:                                                                `unknown key "allow-to"`,
		{`,"allow_from":"none"`, ""}:                                                              `unknown key "allow_from"`,
		{`,"allowTo":"none","allowto":"any"`, ""}:                                                 "more than once",
		{`,"ipam":{"allowTo":"none"}`, ""}:                                                        "beside the key type",
		{`,"args":{"cni":{"allowTo":"none"}}`, ""}:                                                `unknown key "allowTo"`,
		{`,"args":{"cni":{"labels":[{"key":"overweave.allow-to","value":"none"}]}}`, ""}:          `unknown key "overweave.allow-to"`,
		{`,"runtimeConfig":{"io.kubernetes.cri.pod-annotations":{"overweave/allow-to":"x"}}`, ""}: `unknown key "overweave/allow-to"`,
		{"", "WEAVE_ALLOWTO=none"}:                                                                `unknown argument "WEAVE_ALLOWTO"`,
		{"", "A=b; WEAVE_ALLOW_TO=none"}:                                                          `unknown argument " WEAVE_ALLOW_TO"`,
		{"", "allowTo=none"}:                                                                      `unknown argument "allowTo"`,
		{"", "WEAVE_ALLOW_TO=db:53/tcp,udp"}:                                                      "it can never match",
		{"", "WEAVE_ALLOW_TO"}:                                                                    "empty list",
		{"", "WEAVE_ALLOW_TO=db:5432;web:80"}:                                                     `semicolon ends the list before "web:80"`,
		{"", "WEAVE_ALLOW_TO=none;WEAVE_ALLOW_TO=any"}:                                            "more than once",
	} {
		_, err := outbound(input[0], input[1])
		require.ErrorContains(t, err, says, input)
	}
}
