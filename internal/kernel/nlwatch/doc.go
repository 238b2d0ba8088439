// Package nlwatch receives netlink notifications from the kernel.
//
// The kernel drops notifications when a subscriber's socket buffer is full. All subscribers handle
// that in the same way: the package discards the notifications that are still queued, because they
// are older than the lost ones, and reports the loss. The subscriber then reads the kernel's state
// again. To avoid missing a change, subscribe before the first reading.
package nlwatch
