// Package dnshosttest tests a DNS server that listens on ":53" on hosts with several addresses, and on a
// kernel without IPv6. It has tests only. They are not in package dnsserver, because they need a lab.
package dnshosttest
