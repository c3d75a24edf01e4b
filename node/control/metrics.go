package control

import (
	"context"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// storageMetrics exports the statistics of this node's storage worker. Each scrape queries the
// worker, so a session or LUN that is gone does not appear in later scrapes.
// docs/manual/metrics.md lists all metrics and their cardinality, and a test checks that list.
type storageMetrics struct {
	// ask queries the worker. The result has is false if this node does not have the storage role.
	ask func(context.Context) (s api.NodeStats, has bool, err error)
	log *zap.Logger
}

// scrapeTimeout is well below the scrape timeout of Prometheus.
const scrapeTimeout = 2 * time.Second

// maxSessionSeries limits the number of sessions that get their own series, because the initiators
// of an open target choose their own names.
const maxSessionSeries = 256

var (
	lunLabels     = []string{"target", "lun", "volume"}
	sessionLabels = []string{"target", "initiator", "isid"}
)

func metricDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

var (
	descStorageUp = metricDesc("blockhouse_storage_up", "1 if the storage worker on this node responds, otherwise 0.")

	descLogins = metricDesc("blockhouse_target_logins_total",
		"Successful iSCSI logins, by session type (normal, discovery).", "type")
	descLoginFails = metricDesc("blockhouse_target_login_failures_total",
		"Failed iSCSI logins, by reason (authentication, other).", "reason")
	descEnded = metricDesc("blockhouse_target_sessions_ended_total",
		"Closed iSCSI sessions, by reason (logout by the initiator, or dropped).", "reason")
	descSessions = metricDesc("blockhouse_target_sessions", "Number of open iSCSI sessions.")
	descUnlisted = metricDesc("blockhouse_target_sessions_unlisted",
		"Number of open iSCSI sessions that have no per-session metrics.")
	descDigest     = metricDesc("blockhouse_target_digest_errors_total", "PDUs received with a header or data digest error.")
	descRetransmit = metricDesc("blockhouse_target_retransmits_total",
		"PDUs retransmitted at the initiator's request (SNACK).")
	descRejects     = metricDesc("blockhouse_target_rejects_total", "PDUs that the target rejected.")
	descPending     = metricDesc("blockhouse_target_pending_bytes", "Bytes of memory held by data transfers in progress.")
	descLUNCommands = metricDesc("blockhouse_lun_commands_total", "SCSI commands received.", lunLabels...)
	descLUNProgress = metricDesc("blockhouse_lun_commands_in_progress",
		"SCSI commands in progress (the queue depth).", lunLabels...)
	descLUNRead    = metricDesc("blockhouse_lun_read_bytes_total", "Bytes read by initiators.", lunLabels...)
	descLUNWritten = metricDesc("blockhouse_lun_written_bytes_total", "Bytes written by initiators.", lunLabels...)
	descLUNUnmaps  = metricDesc("blockhouse_lun_unmaps_total", "UNMAP commands received.", lunLabels...)
	descLUNAborted = metricDesc("blockhouse_lun_aborted_total",
		"SCSI commands aborted without a status, by task management or session loss.", lunLabels...)
	descLUNErrors = metricDesc("blockhouse_lun_errors_total",
		"SCSI commands that completed with a status other than GOOD, by sense key or status.", withLabel(lunLabels, "kind")...)
	descLUNLatency = metricDesc("blockhouse_lun_latency_seconds",
		"Time from a command's arrival until its status was queued, by class (read, write, other).",
		withLabel(lunLabels, "op")...)
	descLUNOldest = metricDesc("blockhouse_lun_oldest_command_seconds",
		"Time that the oldest pending command of the volume has been waiting for storage.", lunLabels...)
	descLUNSessions  = metricDesc("blockhouse_lun_sessions", "Number of open sessions that have used the LUN.", lunLabels...)
	descSessCommands = metricDesc("blockhouse_session_commands_total", "SCSI commands received.", sessionLabels...)
	descSessProgress = metricDesc("blockhouse_session_commands_in_progress", "SCSI commands in progress.", sessionLabels...)
	descSessRead     = metricDesc("blockhouse_session_read_bytes_total", "Bytes read by initiators.", sessionLabels...)
	descSessWritten  = metricDesc("blockhouse_session_written_bytes_total", "Bytes written by initiators.", sessionLabels...)
	descSessErrors   = metricDesc("blockhouse_session_errors_total",
		"SCSI commands that completed with a status other than GOOD.", sessionLabels...)
	descSessAborted = metricDesc("blockhouse_session_aborted_total",
		"SCSI commands aborted without a status.", sessionLabels...)
	descSessConns = metricDesc("blockhouse_session_connections",
		"Number of TCP connections in the session.", sessionLabels...)
	descSessDigest = metricDesc("blockhouse_session_digest_errors_total",
		"PDUs received with a digest error.", sessionLabels...)
	descSessRetrans = metricDesc("blockhouse_session_retransmits_total", "PDUs retransmitted after a SNACK.", sessionLabels...)
	descSessLatency = metricDesc("blockhouse_session_latency_seconds",
		"Time from a command's arrival until its status was queued, per session and by class (read, write, other).",
		withLabel(sessionLabels, "op")...)
)

// Describe implements prometheus.Collector.
func (c *storageMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descStorageUp, descLogins, descLoginFails, descEnded, descSessions, descUnlisted, descDigest,
		descRetransmit, descRejects, descPending, descLUNCommands, descLUNProgress, descLUNOldest, descLUNRead,
		descLUNWritten, descLUNUnmaps, descLUNAborted, descLUNErrors, descLUNLatency, descLUNSessions,
		descSessCommands, descSessProgress, descSessRead, descSessWritten, descSessErrors, descSessAborted,
		descSessConns, descSessDigest, descSessRetrans, descSessLatency,
	} {
		ch <- d
	}
}

// withLabel returns a copy of l with s appended.
func withLabel(l []string, s string) []string { return append(l[:len(l):len(l)], s) }

// errorKinds lists the values of the label "kind". Each value has a series from the start, so that
// a rate query does not miss the first error.
var errorKinds = []string{"not_ready", "medium_error", "hardware_error", "illegal_request", "unit_attention", "data_protect",
	"aborted_command", "miscompare", "reservation_conflict", "task_set_full", "other"}

var ops = []string{"read", "write", "other"}

// latencyBounds returns the bounds of the exported histogram buckets. They are powers of two in
// microseconds, which are also bucket bounds in internal/latency. Sessions use every second bound.
func latencyBounds(step int) (out []time.Duration) {
	for k := 4; k <= 24; k += step {
		out = append(out, time.Duration(1<<k)*time.Microsecond)
	}
	return out
}

var lunBounds, sessionBounds = latencyBounds(1), latencyBounds(2)

// Collect implements prometheus.Collector.
func (c *storageMetrics) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	s, has, err := c.ask(ctx)
	if !has {
		return
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	count := func(d *prometheus.Desc, v uint64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
	}
	hist := func(d *prometheus.Desc, h latency.Histogram, bounds []time.Duration, labels ...string) {
		b := map[float64]uint64{}
		for _, x := range bounds {
			b[x.Seconds()] = h.Below(x)
		}
		ch <- prometheus.MustNewConstHistogram(d, h.Count(), time.Duration(h.SumNS).Seconds(), b, labels...)
	}
	if err != nil {
		c.log.Debug("cannot get statistics from the storage worker", zap.Error(err))
		gauge(descStorageUp, 0)
		return
	}
	gauge(descStorageUp, 1)
	count(descLogins, s.Logins, "normal")
	count(descLogins, s.Discoveries, "discovery")
	count(descLoginFails, s.AuthFailures, "authentication")
	count(descLoginFails, s.Refused-min(s.AuthFailures, s.Refused), "other")
	count(descEnded, s.Logouts, "logout")
	count(descEnded, s.Drops, "dropped")
	count(descDigest, s.DigestErrors)
	count(descRetransmit, s.Retransmits)
	count(descRejects, s.Rejects)
	gauge(descPending, float64(s.PendingBytes))
	for i := range s.LUNs {
		l := &s.LUNs[i]
		id := []string{l.Target, strconv.Itoa(l.LUN), l.Volume}
		count(descLUNCommands, l.Commands, id...)
		gauge(descLUNOldest, l.Oldest.Seconds(), id...)
		gauge(descLUNProgress, float64(l.InProgress), id...)
		count(descLUNRead, l.ReadBytes, id...)
		count(descLUNWritten, l.WriteBytes, id...)
		count(descLUNUnmaps, l.Unmaps, id...)
		count(descLUNAborted, l.Aborted, id...)
		gauge(descLUNSessions, float64(l.Sessions), id...)
		for _, k := range errorKinds {
			count(descLUNErrors, l.Errors[k], withLabel(id, k)...)
		}
		for _, op := range ops {
			hist(descLUNLatency, l.Latency[op], lunBounds, withLabel(id, op)...)
		}
	}
	shown := map[[3]string]bool{}
	for i := range s.Sessions {
		x := &s.Sessions[i]
		id := []string{x.Target, printable.Line(x.Initiator), x.ISID}
		// During session reinstatement, two sessions may have the same labels.
		if k := [3]string(id); x.Discovery || x.IO == nil || len(shown) == maxSessionSeries || shown[k] {
			continue
		} else {
			shown[k] = true
		}
		count(descSessCommands, x.IO.Commands, id...)
		gauge(descSessProgress, float64(x.IO.InProgress), id...)
		count(descSessRead, x.IO.ReadBytes, id...)
		count(descSessWritten, x.IO.WriteBytes, id...)
		count(descSessErrors, x.IO.Failed(), id...)
		count(descSessAborted, x.IO.Aborted, id...)
		gauge(descSessConns, float64(x.Connections), id...)
		count(descSessDigest, x.DigestErrors, id...)
		count(descSessRetrans, x.Retransmits, id...)
		for _, op := range ops {
			hist(descSessLatency, x.IO.Latency[op], sessionBounds, withLabel(id, op)...)
		}
	}
	gauge(descSessions, float64(len(s.Sessions)))
	gauge(descUnlisted, float64(len(s.Sessions)-len(shown)))
}
