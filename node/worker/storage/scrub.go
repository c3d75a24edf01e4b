package storage

import (
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// comparison returns functions that start and stop the replica comparison that control requested.
func comparison(rep *replica.Volume, s ipc.Scrub) (start func(rate int64) error, stop func() bool) {
	return func(rate int64) error { return rep.VerifyFrom(rate, s.From) }, rep.StopVerify
}
