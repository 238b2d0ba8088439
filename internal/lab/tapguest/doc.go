// Package tapguest simulates a virtual machine and its hypervisor. The machine is a network
// namespace, whose frames are copied from and to a TAP device of a host.
package tapguest
