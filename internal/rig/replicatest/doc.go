// Package replicatest simulates replicas that find each other through one DNS name, and then allocate
// addresses. It contains only tests.
package replicatest
