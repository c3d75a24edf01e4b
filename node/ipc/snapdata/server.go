package snapdata

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/blockhouse-san/blockhouse/block"
)

// statuses lists the errors that keep their identity between server and client.
var statuses = []struct {
	code int
	err  error
}{
	{http.StatusGone, ErrNotFound},
	{http.StatusPreconditionFailed, ErrNotLoading},
	{http.StatusUnprocessableEntity, block.ErrMedium},
	{http.StatusServiceUnavailable, block.ErrUnreachable},
	{http.StatusInsufficientStorage, block.ErrNoSpace},
	{http.StatusConflict, block.ErrFenced},
}

// Respond sends err, or else the value as JSON.
func Respond(w http.ResponseWriter, value any, err error) {
	if err == nil {
		_ = json.NewEncoder(w).Encode(value) // the client detects an incomplete response
		return
	}
	code := http.StatusInternalServerError
	for _, s := range statuses {
		if errors.Is(err, s.err) {
			code = s.code
		}
	}
	http.Error(w, err.Error(), code)
}

// Register adds the routes that Client.Open uses. The function open is called for each request.
func Register(mux *http.ServeMux, open func(volume string, id uint64) (Source, error)) {
	mux.HandleFunc("GET /snapshots/{volume}/{id}/{what}", func(w http.ResponseWriter, r *http.Request) {
		id, err := strconv.ParseUint(r.PathValue("id"), 10, 64)
		var s Source
		if err == nil {
			s, err = open(r.PathValue("volume"), id)
		}
		if err != nil {
			Respond(w, nil, err)
			return
		}
		defer s.Close()
		serve(w, r, s)
	})
}

// rangeQuery is the query of every request for a snapshot.
const rangeQuery = "off=%d&n=%d&since=%d"

func serve(w http.ResponseWriter, r *http.Request, s Source) {
	var off, n int64
	var since uint64
	what := r.PathValue("what")
	if _, err := fmt.Sscanf(r.URL.RawQuery, rangeQuery, &off, &n, &since); err != nil || n < 0 || n > Window ||
		what == "data" && n > MaxRead {
		http.Error(w, "invalid range", http.StatusBadRequest)
		return
	}
	switch what {
	case "info":
		Respond(w, s.Info(), nil)
	case "extents":
		extents, err := s.Extents(r.Context(), off, n)
		Respond(w, extents, err)
	case "changed":
		extents, err := s.Changed(r.Context(), since, off, n)
		Respond(w, extents, err)
	case "data":
		buf := block.Get(int(n))
		defer buf.Free()
		if err := s.ReadAt(r.Context(), buf.B, off); err != nil {
			Respond(w, nil, err)
			return
		}
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Length", strconv.Itoa(len(buf.B)))
		_, _ = w.Write(buf.B) // the client detects an incomplete response
	default:
		http.NotFound(w, r)
	}
}
