package shares

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestTheRequestedIDOfARemovedUserIsNotReused(t *testing.T) {
	var first, second service.ShareChange
	requested := uint32(firstID)
	chooseID(service.Sharing{}, &requested, &first)
	afterRemoval, err := service.Sharing{}.With(&first)
	if id := chooseID(afterRemoval, nil, &second); err != nil || id == requested {
		t.Errorf("a new user gets the ID %d, and owns the files of the removed user: %v", id, err)
	}
}
