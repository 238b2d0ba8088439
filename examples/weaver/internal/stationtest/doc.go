// Package stationtest tests the SDK's examples/station in a cluster of daemons. The test lives here
// because the SDK's module must not depend on the daemon's module.
package stationtest
