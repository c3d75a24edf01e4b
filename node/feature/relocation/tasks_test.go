package relocation

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestTaskProgress(t *testing.T) {
	done, blocked := api.Move{State: api.MoveDone, Size: 10, Copied: 10}, api.Move{State: api.MoveBlocked, Size: 10}
	for _, c := range []struct {
		moves      []api.Move
		state      api.TaskState
		done, size int64
	}{
		{[]api.Move{done, {State: api.MoveSkipped, Size: 10}}, api.TaskDone, 10, 10},
		{[]api.Move{done, blocked}, api.TaskWaiting, 10, 20},
		{[]api.Move{blocked, {State: api.MoveRunning, Size: 10, Copied: 3}}, api.TaskRunning, 3, 20},
	} {
		var got api.Task
		setProgress(&got, c.moves)
		if got.State != c.state || got.Done != c.done || got.Size != c.size || (got.Why != "") != (c.state == api.TaskWaiting) {
			t.Errorf("%+v: got %+v", c.moves, got)
		}
	}
}
