// Package ordinary measures the cost of everyday events to a user, and compares it with a budget.
// docs/design/ordinary-days.md is its manual.
//
// A [Story] has one or more cases, which may be in different packages. A case is a test whose name
// begins with TestOrdinaryDay, or a subtest of such a test. It plays the story on any kind of host,
// and records what a user would notice:
//
//	func TestOrdinaryDayReload(t *testing.T) {
//		labtest.Heavy(t)
//		c := ordinary.Begin(t, ordinary.Reload, "nftables")
//		// Start the hosts, and reload the firewall.
//		c.Call("look up db", func() error { return lookUp("db") })
//		c.Frames("web to db", sent, received)
//		c.Problems("host 1", status.Problems)
//	}
//
// When the test ends, it fails if a [Figure] exceeds the story's budget. A figure that the case has
// never recorded is reported as not measured. [Case.KnownFailure] excuses single figures for as long
// as they exceed their budgets.
//
// The command in the directory report runs the tests, and prints the results of all cases in one table.
package ordinary
