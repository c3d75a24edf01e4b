package objectstore

import (
	"fmt"
	"io/fs"
	"net"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
)

func TestIsRefusal(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{minio.ErrorResponse{StatusCode: 403, Code: "AccessDenied"}, true},
		{minio.ErrorResponse{StatusCode: 507, Code: "XMinioStorageFull"}, true},
		{minio.ErrorResponse{StatusCode: 403, Code: "RequestTimeTooSkewed"}, false},
		{minio.ErrorResponse{StatusCode: 503, Code: "SlowDown"}, false},
		{&fs.PathError{Err: syscall.ENOSPC}, true},
		{&fs.PathError{Err: syscall.EROFS}, true},
		{&fs.PathError{Err: syscall.ENOENT}, false}, // the directory is not mounted
		{&fs.PathError{Err: syscall.ESTALE}, false},
		{&net.OpError{Err: syscall.EPERM}, false}, // a firewall
	} {
		if got := IsRefusal(fmt.Errorf("write: %w", c.err)); got != c.want {
			t.Errorf("%#v: got %v", c.err, got)
		}
	}
}
