// Package simulation runs a random cluster of real nodes through random operations and faults, while
// workloads exchange numbered frames. It checks the promises of the documentation all along.
// TestSimulation in package nodetest calls it, and docs/design/simulation.md is its manual.
//
//   - What happens is in operations.go, guests.go and faults.go, each of which starts with a table.
//   - What must hold is in the files check_*.go.
//   - What the documentation excuses is in exceptions.go, and nowhere else.
//
// TestRecovery runs the same cluster through lost disks and long outages, without frames. Its
// rounds are in recovery.go, and its tables in disasters.go and declarations.go.
//
// The files stories_*_test.go play ordinary days on the same hosts, with budgets and without
// exceptions; see docs/design/ordinary-days.md.
//
// Package simhost provides the machines and the network.
package simulation
