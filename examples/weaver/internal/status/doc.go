// Package status presents a daemon's [api.Report] as text in Weave Net's layouts, as a list of
// problems, and as Prometheus metrics. Text that comes from other hosts is escaped, so the output
// is safe to print.
package status
