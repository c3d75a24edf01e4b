package shares

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestTheRequestedIDOfARemovedUserIsNotReused(t *testing.T) {
	var first, second service.ShareChange
	requested := uint32(nasconf.FirstChosenID)
	chooseID(service.Sharing{}, nil, &requested, &first)
	afterRemoval, err := service.Sharing{}.With(&first)
	if id := chooseID(afterRemoval, nil, nil, &second); err != nil || id == requested {
		t.Errorf("a new user gets the ID %d, and owns the files of the removed user: %v", id, err)
	}
}
