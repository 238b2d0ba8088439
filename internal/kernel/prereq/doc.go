// Package prereq lists the kernel requirements of each feature, tests them, and finds the remedy for a missing requirement.
//
// One table lists the [Feature] values and their [Requirement] values. It has three users:
//
//   - [Survey] tests the running kernel, for `weaver check`.
//   - [Explain] and [Requirement.Missing] add the cause and the remedy to the error of a failed request.
//   - `make docs` writes the table to docs/reference/host.md.
//
// A probe tries the real operation in a temporary network namespace, so the kernel loads modules on
// demand. The kernel's configuration and module index then say why a probe has failed. Those files also
// stand in for a probe that cannot run, because the process lacks privileges or because loading the
// module would affect the host.
//
// If new code needs more from the kernel, add a requirement to the table, give it a probe, and pass the
// code's errors through Explain.
package prereq
