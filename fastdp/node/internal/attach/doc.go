// Package attach connects workloads to the overlay. It keeps one record for each workload, and makes the
// host match the records.
//
// Every change takes the same path, whether it comes from a request, from the kernel or from another host:
//
//  1. Lock the ID, and bring the record up to date with the kernel (update.go).
//  2. Let [workload.Next] decide. It returns the next record, or refuses.
//  3. Run the steps that lead from one record to the other (plan.go and steps.go). If a step fails, one
//     undo runs the steps that lead back (commit.go).
//
// Only those steps write a record, and only they update the derived state: access rules, devices, DNS
// records, gateways and services. The one exception is a port whose network has gone, which the reconciler
// closes without waiting for the lock.
//
// A record is on the disk before anything is configured, and is deleted after everything has been removed.
// After a crash, every device and every address therefore belongs to a record. Package workload has the
// table of phases.
package attach
