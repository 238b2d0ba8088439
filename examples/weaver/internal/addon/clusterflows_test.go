//go:build kubernetes

package addon_test

import (
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// shop is a namespace with a Deployment that serves the page "db" on two ports, and a Service for the first port.
const shop = `apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Service
metadata: {name: database, namespace: shop}
spec: {selector: {app: db}, clusterIP: 10.96.0.90, type: NodePort, ports: [{port: 5432, targetPort: 80, nodePort: 30090}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db, namespace: shop}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeName: node2
      terminationGracePeriodSeconds: 0
      automountServiceAccountToken: false
      containers:
      - name: db
        image: docker.io/library/busybox:1
        imagePullPolicy: Never
        command: [/bin/sh, -c, "mkdir -p /www; echo db > /www/index.html; httpd -p 81 -h /www; exec httpd -f -p 80 -h /www"]
`

// testFlows records the traffic of a namespace, and applies the policies that are suggested for it. The
// recorded traffic must keep working, even after a rollout, and other traffic must stop.
func (c *cluster) testFlows() {
	const service = "10.96.0.90:5432"
	c.kubectl(shop, "apply", "-f", "-")
	c.until("the pods are created", func() error { // once the namespace has its service account
		pods := fmt.Sprintf(web, "front", "app: front", "node1", "") + fmt.Sprintf(web, "other", "app: other", "node2", "")
		_, err := c.Kubectl(c.t.Context(), pods, "apply", "-n", "shop", "-f", "-")
		return err
	})
	c.kubectl("", "rollout", "status", "-n", "shop", "deployment/db", "--timeout=5m")
	c.kubectl("", "wait", "-n", "shop", "--for=condition=Ready", "--timeout=5m", "pods", "--all")
	address := func(app string) string {
		return c.kubectl("", "get", "pods", "-n", "shop", "-l", "app="+app, "-o", "jsonpath={.items[0].status.podIP}")
	}
	front, a2 := address("front"), c.addressOf("a2")

	// get fetches a page in a pod, given as "namespace/name", or on the first node.
	get := func(from, address string) error {
		namespace, pod, isPod := strings.Cut(from, "/")
		if isPod {
			_, err := c.Kubectl(c.t.Context(), "", "exec", "-n", namespace, pod, "--", "timeout", "2", "wget", "-q", "-O", "-", "http://"+address+"/")
			return err
		}
		client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DialContext: c.Nodes[0].DialContext, DisableKeepAlives: true}}
		response, err := client.Get("http://" + address)
		if err == nil {
			err = response.Body.Close()
		}
		return err
	}
	observed := [][2]string{{"shop/front", service}, {"default/c1", front}, {"shop/front", a2}, {"node1", "10.97.0.1:30090"}}
	useAll := func() {
		for _, pair := range observed {
			c.until(pair[0]+" to "+pair[1], func() error { return get(pair[0], pair[1]) })
		}
	}
	c.until("all connections are recorded", func() error {
		useAll()
		table := c.inAddon("flows", "-n", "shop")
		for _, line := range []string{
			`shop/front +shop/db-\S+ +tcp/80 .* closed +via shop/database`, `default/c1 +shop/front +tcp/80`, `shop/front +default/a2 +tcp/80`,
			`10\.97\.0\.1 \(node1\) +shop/db-\S+ +tcp/80 .* via shop/database`,
		} {
			if !regexp.MustCompile(line).MatchString(table) {
				return fmt.Errorf("no line %q in\n%s", line, table)
			}
		}
		return nil
	})
	require.Contains(c.t, c.inAddon("flows", "--json", "--to", "shop/database"), `"namespace":"shop","workload":"Deployment/db","host":"node2"`)

	suggested := c.inAddon("policy", "suggest", "shop")
	c.t.Log(suggested)
	require.NotContains(c.t, suggested, "Warning")
	c.kubectl(suggested, "apply", "-f", "-")
	db := address("db")
	for _, denied := range [][3]string{
		{"shop/other", service, "--from other"},                    // a pod that had no traffic
		{"default/c1", service, "--from c1 --to db"},               // another source
		{"shop/front", db + ":81", "--port 81"},                    // another port
		{"shop/front", c.addressOf("c1"), "--from front --to c1"},  // another destination
		{"default/a2", front, "--from default/a2 --to shop/front"}, // the opposite direction
	} {
		c.until(denied[0]+" to "+denied[1]+" is denied", func() error {
			if get(denied[0], denied[1]) == nil {
				return errors.New("it is still allowed")
			}
			if out := c.inAddon(strings.Fields("flows --json --denied " + denied[2])...); !strings.Contains(out, `"denied":true`) {
				return fmt.Errorf("no record of the denial: %s", out)
			}
			return nil
		})
	}
	useAll()
	c.until("the rules are counted", func() error {
		stats := c.inAddon("policy", "stats", "shop")
		if !regexp.MustCompile(`shop/allow-db +ingress +1 +[1-9]`).MatchString(stats) || !regexp.MustCompile(`shop/default-deny +egress +denied +[1-9]`).MatchString(stats) {
			return errors.New(stats)
		}
		c.t.Log(stats, c.inAddon("flows", "-n", "shop"))
		return nil
	})
	c.kubectl("", "rollout", "restart", "-n", "shop", "deployment/db")
	c.kubectl("", "rollout", "status", "-n", "shop", "deployment/db", "--timeout=5m")
	useAll()
	c.kubectl("", "delete", "-n", "shop", "deployments,pods,services,networkpolicies", "--all")
}
