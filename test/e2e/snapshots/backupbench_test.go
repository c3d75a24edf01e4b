package snapshots

import (
	"fmt"
	"testing"
)

// BenchmarkIncrementalBackup reports the time and the space of incremental backups as shares of a full
// backup in the same run. The changes are spread evenly over 1 GiB of data, in pieces of 64 KiB. The
// larger volume shows what the size alone costs.
func BenchmarkIncrementalBackup(b *testing.B) {
	const filled, piece = 1 << 30, 64 << 10
	for _, volumeSize := range []string{"1G", "1T"} {
		b.Run(volumeSize, func(b *testing.B) {
			s := newBackupSite(b, 1)
			s.run("backup repository add r " + b.TempDir())
			s.run("volume create db --size " + volumeSize)
			disk, buffer := s.open("db"), make([]byte, piece)
			measure := func(percent int64, flags string) (seconds, stored float64) {
				for off := int64(0); percent > 0 && off < filled; off += piece * 100 / percent {
					s.scribble(disk, buffer, off)
				}
				s.must(disk.Flush(b.Context()))
				j := s.finish(s.start("backup create r db" + flags))
				all := s.backups()
				return j.Ended.Sub(j.Began).Seconds(), float64(all[len(all)-1].Stored)
			}
			for b.Loop() {
				fullTime, fullSpace := measure(100, " --full")
				b.ReportMetric(fullTime, "full-s")
				for _, percent := range []int64{0, 1, 10, 50} {
					seconds, stored := measure(percent, "")
					b.ReportMetric(seconds/fullTime, fmt.Sprintf("time@%d%%", percent))
					b.ReportMetric(stored/fullSpace, fmt.Sprintf("space@%d%%", percent))
				}
			}
		})
	}
}
