package cni

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExemptions(t *testing.T) {
	const pod = "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web;"
	const annotated = `,"args":{"cni":{"router":true,"allowAddress":"10.40.0.9","WEAVE_ROUTER":"true"}},` +
		`"runtimeConfig":{"router":true,"io.kubernetes.cri.pod-annotations":{"overweave.router":"true"}}`

	for input, want := range map[[2]string]string{
		{`,"router":true,"allowAddress":"10.40.0.9,10.40.1.0/28"`, pod}:           "{true [10.40.0.9/32 10.40.1.0/28]}",
		{`,"router":null,"allowAddress":["10.40.0.9"],"routes":[{}]`, "ROUTER=x"}: "{false [10.40.0.9/32]}",
		{`,"allowAddress":"10.40.0.9"`, "WEAVE_ROUTER=true"}:                      "{true [10.40.0.9/32]}",
		{`,"router":true`, "WEAVE_ROUTER=false;WEAVE_ALLOW_ADDRESS=10.40.0.8"}:    "{false [10.40.0.8/32]}",
		{annotated, pod}: "{false []}",
	} {
		got, err := exemptions([]byte(`{"name":"n"`+input[0]+`}`), input[1])
		require.NoError(t, err, input)
		require.Equal(t, want, fmt.Sprint(got), input)
	}

	for input, says := range map[[2]string]string{
		{`,"allowAddresses":"10.40.0.9"`, ""}:                     `unknown key "allowAddresses"; write router or allowAddress`,
		{`,"router":{}`, ""}:                                      "key router: invalid value",
		{`,"allowAddress":true`, ""}:                              "key allowAddress: invalid IP address",
		{"", "WEAVE_ROUTR=true"}:                                  `unknown argument "WEAVE_ROUTR"`,
		{"", pod + "WEAVE_ROUTER=true"}:                           "refused for a pod",
		{"", pod + "WEAVE_ALLOW_ADDRESS=10.40.0.9;K8S_POD_NAME="}: "refused for a pod",
	} {
		_, err := exemptions([]byte(`{"name":"n"`+input[0]+`}`), input[1])
		require.ErrorContains(t, err, says, input)
	}
}

// FuzzPodExemptions checks that no further argument exempts a pod.
func FuzzPodExemptions(f *testing.F) {
	f.Add("IP=10.40.0.9;WEAVE_ROUTER=1;K8S_POD_NAME")
	f.Fuzz(func(t *testing.T, args string) {
		got, _ := exemptions([]byte("{}"), "K8S_POD_NAME=web;"+args)
		require.True(t, got.IsZero())
	})
}
