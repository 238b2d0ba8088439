// Package workload defines the record of a workload, and how that record may change. It uses no
// kernel, disk or clock.
//
// A request or an observation is an [Intent]. [Next] turns a record and an intent into the next
// record, or refuses the intent:
//
//	next, err := workload.Next(record, workload.Unplug{Park: true})
//
// Package attach then makes the host match the next record.
//
// # Phases
//
//	Phase      Device  Addresses  Names  Leads to
//	---------  ------  ---------  -----  ---------------------------------------------------------------
//	Absent     none    none       no     Pending (Attach), Unplugged or Running (Restore)
//	Pending    new     owned      yes    Running or Incoming; Unplugged if the process was killed
//	Running    open    owned      yes    Unplugged (Unplug, Observe, Vacate), Closed or Departed (Depart)
//	Unplugged  none    owned      no     Pending (Attach), Running (Observe), Departed, Absent (Delete)
//	Incoming   open    borrowed   no     Running (Arrive, Attach), Closed or Departed (Depart, Unplug)
//	Closed     closed  none       no     Running (Attach by force, Restore), Departed (Depart, Unplug)
//	Departed   none    none       no     Pending (Attach), Unplugged (Restore), Absent (Delete)
//
// Only a movable workload can be Incoming, Closed or Departed. In those phases another host has the
// workload, or has detached it.
package workload
