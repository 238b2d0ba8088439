// Package e2e holds the end-to-end tests of weaver. The tests run real daemons and commands in
// network namespaces; the test binary itself acts as the weaver program.
package e2e
