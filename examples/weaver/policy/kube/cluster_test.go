package kube

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	podsAndPolicy = `
{kind: Pod, metadata: {name: web, labels: {app: web}}, status: {podIP: 10.32.0.5, hostIP: 192.0.2.1},
  spec: {containers: [{name: web, ports: [{name: http, containerPort: 8080}]}]}}
---
{kind: Pod, metadata: {name: client}, status: {podIP: 10.40.0.5, hostIP: 192.0.2.2}}
---
{kind: NetworkPolicy, metadata: {name: nodes}, spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}]}]}}
`
	servicesAndNodes = `---
{kind: Service, metadata: {name: web, namespace: default}, spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: http}]}}
---
{kind: Node, metadata: {name: n1, annotations: {overweave/overlay-address: 10.32.0.1}}, status: {addresses: [{address: 192.0.2.1}]}}
---
{kind: Node, metadata: {name: n2, annotations: {overweave/overlay-address: 10.40.0.1}}, status: {addresses: [{address: 192.0.2.2}]}}
`
)

func TestExplain(t *testing.T) {
	for _, tt := range []struct{ extra, from, to, want string }{
		{servicesAndNodes, "default/client", "10.96.0.80:80", "to 10.32.0.5, TCP port 8080\ndenied"},
		{servicesAndNodes, "default/client", "10.96.0.80:81", "has no TCP port 81"},
		{servicesAndNodes, "192.0.2.2", "default/web:80", "10.40.0.1 to 10.32.0.5, TCP port 80\ndenied"},
		{servicesAndNodes, "10.32.0.1", "default/web:80", "from its own node"},
		{servicesAndNodes, "192.0.2.9", "default/web:80", "allowed"},
		{"", "192.0.2.1", "default/web:80", "from its own node"},
		{"", "192.0.2.2", "default/web:80", "unknown: "},
		{"", "default/client", "10.96.0.80:80", "the input has no Services"},
	} {
		c, err := ReadCluster(strings.NewReader("---" + podsAndPolicy + tt.extra))
		require.NoError(t, err)
		conn, err := c.State.ParseConnection(tt.from, tt.to)
		require.NoError(t, err)
		text, err := c.Explain(conn)
		if err != nil {
			text = err.Error()
		}
		require.Contains(t, text, tt.want)
	}
}
