package status

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/overweave/overweave/fastdp/snapshot"
)

var (
	descWorkloads      = describe("weaver_workloads", "Workloads on this host, by state: attaching, ready, not_ready, unhealthy, or unplugged while the addresses of an exited workload stay reserved.", "state")
	descAttachTime     = describe("weaver_attach_duration_seconds", "Duration of the attach requests that succeeded, including the wait for an address. Endpoints of the Docker network driver are not included.")
	descAttachFailures = describe("weaver_attach_failures_total", "Attach requests that failed, including invalid and canceled requests. Endpoints of the Docker network driver are not included.")
)

func collectWorkloads(out chan<- prometheus.Metric, s *snapshot.Workloads) {
	for state, n := range map[string]int{
		"attaching": s.Attaching, "ready": s.Ready, "not_ready": s.NotReady, "unhealthy": s.Unhealthy, "unplugged": s.Unplugged,
	} {
		gauge(out, descWorkloads, float64(n), state)
	}
	buckets := map[float64]uint64{}
	for _, b := range s.AttachBuckets {
		buckets[b.Seconds] = b.Count
	}
	out <- prometheus.MustNewConstHistogram(descAttachTime, s.Attaches, s.AttachTime.Seconds(), buckets)
	counter(out, descAttachFailures, float64(s.AttachFailures))
}
