// Package fleettest simulates fleets whose hosts come and go, with real address allocators and network
// registries on an in-memory bus. It contains only tests.
//
// Every day, hosts are replaced, restarted and partitioned, disks fill up or stall, and jobs create and remove
// networks and services. No operator takes part. The tests check that no address or subnet is used twice, that
// healthy hosts get their addresses in time, and that a year leaves no more data behind than a month.
//
// # Scaling of time
//
// A simulated day lasts 30 minutes on the clock of the hosts, and so does the reclaim delay. All other timers keep
// their values, so the address of an ended service is kept for 48 simulated days. The bus runs
// anti-entropy every five minutes instead of twice a minute, which saves CPU time and repairs losses later.
//
// OVERWEAVE_DAYS sets the length of each history, and OVERWEAVE_SEEDS the number of histories of each fleet. A
// seed repeats the events, but not the timing of the hosts.
package fleettest
