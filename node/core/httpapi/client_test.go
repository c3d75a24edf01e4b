package httpapi

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// serveOnSocket returns a client that is connected to h.
func serveOnSocket(t *testing.T, h http.Handler) *api.Client {
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	return api.Dial(socket)
}

// fillRequest gives the parameters of q and the strings of its body values that need escaping.
func fillRequest(t *testing.T, d *api.Declaration, q reflect.Value, withOptional bool) {
	const awkward = "/a b+c?d=e&f#g%2F{name}{id};é:"
	for _, p := range d.Parameters {
		if !withOptional && !p.InPath && !p.Required {
			continue
		}
		field := q.FieldByIndex(p.Field.Index)
		switch to := field.Addr().Interface().(type) {
		case *bool:
			*to = true
		case **bool:
			*to = new(false)
		case **int:
			*to = new(0)
		case *int, *int64, *uint64:
			if withOptional { // otherwise the parameter is required, and must be sent although it is 0
				field.Set(reflect.ValueOf(7).Convert(field.Type()))
			}
		case *time.Time:
			*to = time.Unix(1700000000, 5).UTC()
		case *[]string:
			*to = []string{awkward, "second"}
		case *api.Selector:
			var err error
			if *to, err = api.ParseSelector("a=b&c,d!=e,f,!g,h="); err != nil {
				t.Fatal(err)
			}
		default:
			field.SetString(p.Name + awkward)
		}
	}
	if withOptional && len(d.Parameters) > 0 && q.FieldByName("List").IsValid() {
		q.FieldByName("List").Set(reflect.ValueOf(&api.ListQuery{Filter: "a&b", Limit: 3}))
	}
	if body := d.BodyOf(q); withOptional && body.IsValid() && body.Kind() == reflect.Struct {
		for f, field := range body.Fields() {
			if f.Type == reflect.TypeFor[string]() && f.IsExported() && f.Tag.Get("json") != "-" {
				field.SetString(f.Name + awkward)
			}
		}
	}
}

func TestEveryRouteDecodesWhatTheClientEncodes(t *testing.T) {
	type received struct {
		route *api.Declaration
		q     reflect.Value
	}
	mux, requests := http.NewServeMux(), make(chan received, 1)
	for _, route := range api.Routes {
		d := route.Declaration()
		mux.Handle(d.Pattern(), withParameters(d, func(w http.ResponseWriter, r *http.Request, q reflect.Value) {
			if (r.ContentLength > 0) != (d.In != nil) || w.Header().Get("Warning") != "" {
				t.Errorf("%s: body of %d bytes, warning %q", d.Pattern(), r.ContentLength, w.Header().Get("Warning"))
			}
			if err := decodeBody(d, r.Body, q); err != nil {
				WriteError(w, err)
				return
			}
			requests <- received{d, q}
		}))
	}
	client := serveOnSocket(t, mux)

	for _, route := range api.Routes {
		for _, withOptional := range []bool{false, true} {
			d := route.Declaration()
			q := reflect.New(d.Request).Elem()
			fillRequest(t, d, q, withOptional)
			request := api.Endpoint[any, api.RawBody]{Declaration: d}.With(q.Interface())
			if _, err := request.Send(t.Context(), client); err != nil {
				t.Errorf("%s %s: %v", d.Method, request.URL(), err)
				continue
			}
			if got := <-requests; got.route != d || !reflect.DeepEqual(got.q.Interface(), q.Interface()) {
				t.Errorf("%s sent %+v, and %s received %+v", d.Pattern(), q, got.route.Pattern(), got.q)
			}
		}
	}
}

// Daemons of earlier releases must keep receiving these requests.
func TestRequestsOnTheWire(t *testing.T) {
	client := serveOnSocket(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_ = json.NewEncoder(w).Encode(r.Method + " " + r.RequestURI + " " + r.Header.Get("Content-Type") + " " + string(body))
	}))
	for want, request := range map[string]interface {
		SendInto(context.Context, *api.Client, any) error
	}{
		"GET /v1/volumes  ":                              api.RouteListVolumes.With(api.VolumeQuery{}),
		"GET /v1/volumes?limit=2&tenant=t  ":             api.RouteListVolumes.With(api.VolumeQuery{Tenant: "t"}).Select(api.ListQuery{Limit: 2}),
		"DELETE /v1/volumes/a%2Fb  ":                     api.RouteDeleteVolume.With(api.VolumeDelete{Name: "a/b"}),
		"DELETE /v1/volumes/db?now=1  ":                  api.RouteDeleteVolume.With(api.VolumeDelete{Name: "db", Now: true}),
		"GET /v1/events?follow=0  ":                      api.RouteEvents.With(api.EventQuery{Follow: new(false)}),
		"POST /v1/schedules/s/run  ":                     api.RouteRunSchedule.With(api.ByName{Name: "s"}),
		"POST /v1/volumes/db/labels application/json {}": api.RouteLabelVolume.With(api.Named[api.VolumeLabels]{Name: "db"}),
		"POST /v1/imports/i/data?offset=0 application/octet-stream xy": api.RouteWriteImport.With(api.ImportWrite{ID: "i"}).
			WithBytes([]byte("xy")),
	} {
		var got string
		if err := request.SendInto(t.Context(), client, &got); err != nil || got != want {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
	}
}
