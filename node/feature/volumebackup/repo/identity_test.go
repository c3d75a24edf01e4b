package repo

import (
	"crypto/rand"
	"testing"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestManifestOfRelease030HasTheIdentity(t *testing.T) {
	t.Parallel()
	id := uuid.New()
	want, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	got, err := Volume{Name: "db", UUID: id.String()}.PortableIdentity()
	want.Product, want.UUID, want.Name = got.Product, id.String(), "db"
	if err != nil || got != want {
		t.Errorf("got %+v, want %+v: %v", got, want, err)
	}
}
