// Package densetest checks that the work of a node for one workload does not grow with the number of other workloads.
// It has only tests.
package densetest
