package cni

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

func TestLaterArgumentsDoNotRenamePod(t *testing.T) {
	const runtime = "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=db;K8S_POD_UID=1"
	for _, appended := range []string{"K8S_POD_NAME=", "K8S_POD_NAME=web", "K8S_POD_NAMESPACE=other", "K8S_POD_UID=2"} {
		require.Equal(t, &api.Pod{Namespace: "shop", Name: "db", UID: "1"}, podOf(parseArgs(runtime+";"+appended)), appended)
	}
}
