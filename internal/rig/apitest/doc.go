// Package apitest holds all public constructors and engines to the same rules: zero configurations and nil arguments are refused
// with an error that names what is missing, and a second Run is refused. It also wires the parts together through their public
// API alone. It has tests only.
package apitest
