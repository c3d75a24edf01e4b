package volumebackup

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

var (
	seriesLabels = []string{"repository", "volume"}

	descLastTime = prometheus.NewDesc("blockhouse_backup_last_success_timestamp_seconds",
		"Time of the snapshot of the volume's newest backup, or 0 if no backup has succeeded.", seriesLabels, nil)
	descLastStored = prometheus.NewDesc("blockhouse_backup_last_stored_bytes",
		"Space that the volume's newest backup takes in the repository.", seriesLabels, nil)
	descLastFailed = prometheus.NewDesc("blockhouse_backup_last_failed",
		"1 if the volume's last backup failed.", seriesLabels, nil)
	descLastGood = prometheus.NewDesc("blockhouse_backup_last_good_timestamp_seconds",
		"Time of the snapshot of the volume's newest backup that can be restored, or 0 if there is none.", seriesLabels, nil)
	descLastVerified = prometheus.NewDesc("blockhouse_backup_last_verified_timestamp_seconds",
		"Time of the snapshot of the volume's newest verified backup, or 0 if there is none.", seriesLabels, nil)
	descLastInfo = prometheus.NewDesc("blockhouse_backup_last_info",
		"Always 1, with the ID of the volume's last good or last verified backup.",
		[]string{"repository", "volume", "kind", "backup"}, nil)
	descJobs = prometheus.NewDesc("blockhouse_backup_unfinished_jobs",
		"Jobs that are using the repository or waiting for it.", seriesLabels[:1], nil)
	descDamaged = prometheus.NewDesc("blockhouse_backup_damaged",
		"Backups in the repository in which damage was found.", seriesLabels[:1], nil)
)

// Metrics exports the state of the backups. The function returns nil outside of a cluster.
type Metrics func() *Backups

// Describe implements prometheus.Collector.
func (Metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descLastTime, descLastStored, descLastFailed, descLastGood, descLastVerified,
		descLastInfo, descJobs, descDamaged} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (m Metrics) Collect(ch chan<- prometheus.Metric) {
	b := m()
	if b == nil {
		return
	}
	send := func(d *prometheus.Desc, value int64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(value), labels...)
	}
	s, _ := b.state() // problems reports the error
	existing := b.Storage().Volumes
	for _, x := range s.Series {
		if v := existing[x.Volume]; v != nil && !v.IsReplaced() {
			send(descLastTime, max(x.Time.Unix(), 0), x.Repository, v.Name)
			send(descLastStored, x.Stored, x.Repository, v.Name)
			send(descLastFailed, int64(min(len(x.Failure), 1)), x.Repository, v.Name)
			good, verified := s.protectionOf(x)
			send(descLastGood, max(repo.TimeOf(good).Unix(), 0), x.Repository, v.Name)
			send(descLastVerified, max(repo.TimeOf(verified).Unix(), 0), x.Repository, v.Name)
			for kind, id := range map[string]string{"good": good, "verified": verified} {
				if id != "" {
					send(descLastInfo, 1, x.Repository, v.Name, kind, id)
				}
			}
		}
	}
	jobs := map[string]int64{}
	for _, j := range s.unfinished() {
		jobs[j.Repository]++
	}
	for _, r := range b.repositories() {
		send(descJobs, jobs[r.Name], r.Name)
		send(descDamaged, int64(len(s.damageIn(r.Name))), r.Name)
	}
}
