package snapshot

// Recorder has the counters of a flowlog.Recorder.
type Recorder struct {
	// Recording reports that the host is set up and new connections are recorded.
	Recording bool `json:"recording"`
	// Fault is the reason why Recording is false. It is empty while the Recorder starts.
	Fault string `json:"fault,omitempty"`
	// Tracked is the number of connections that count towards flowlog.Config.MaxConnections.
	Tracked int `json:"tracked"`
	// Recorded is the number of connections that were reported.
	Recorded uint64 `json:"recorded"`
	// Dropped is the number of events that the kernel dropped because they were not read in time.
	// Each stands for a connection that may be missing, or whose last packets were not counted.
	Dropped uint64 `json:"dropped"`
}

// Exporter has the counters of an ipfix.Exporter.
type Exporter struct {
	// Exported is the number of data records that were written.
	Exported uint64 `json:"exported"`
	// Dropped is the number of data records that were lost because a write failed or was too slow.
	Dropped uint64 `json:"dropped"`
	// Fault is the error of a write in the last minute, or empty.
	Fault string `json:"fault,omitempty"`
}
