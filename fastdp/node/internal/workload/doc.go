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
//	Phase      Device   Addresses  Names  Left by
//	---------  -------  ---------  -----  ------------------------------------------------------
//	Absent     none     none       no     Attach, Restore
//	Pending    new      owned      yes    the end of its Attach; Unplug if the process was killed
//	Running    open     owned      yes    Unplug, Depart, Observe (the device has disappeared)
//	Unplugged  none     owned      no     Attach, Delete, Depart, Observe (the device is back)
//	Incoming   open     borrowed   no     Arrive, Attach, Unplug, Depart, Observe
//	Closed     closed   none       no     Attach, Restore, Unplug, Depart, Observe
//	Departed   none     none       no     Attach, Restore, Delete
//
// Only a movable workload can be Incoming, Closed or Departed. In those phases another host has the
// workload, or has detached it.
package workload
