// Package wiring maintains the devices between containers and the overlay switch: the bridge or
// datapath, the switch's port and the firewall rules. It is the implementation of fastdp/hostnet.
//
// A [Reconciler] compares the configuration with the kernel's state and repairs differences. The
// devices outlive the process, so that containers stay attached. A later run recognizes them by
// their aliases and by a stored list ([Wiring]), and never changes the devices of other programs.
package wiring
