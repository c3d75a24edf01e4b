package storage

import (
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// comparison returns functions that start and stop the replica comparison that control requested.
func comparison(rep *replica.Volume, s link.Scrub) (start func(rate int64) error, stop func() bool) {
	return func(rate int64) error { return rep.VerifyFrom(rate, s.From) }, rep.StopVerify
}
