package objectstore

import (
	"errors"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"syscall"

	"github.com/minio/minio-go/v7"
)

// IsRefusal reports whether an error of a Store means that the store works, but denies the operation or
// has no space for it. Such an error does not pass until an administrator acts.
func IsRefusal(err error) bool {
	if response, ok := errors.AsType[minio.ErrorResponse](err); ok {
		switch response.Code {
		case "RequestTimeTooSkewed": // has the status 403, but passes when a clock is corrected
			return false
		case "QuotaExceeded", "XMinioAdminBucketQuotaExceeded", "ExpiredToken", "InvalidToken":
			return true
		}
		return slices.Contains([]int{http.StatusUnauthorized, http.StatusForbidden, http.StatusMethodNotAllowed,
			http.StatusInsufficientStorage}, response.StatusCode)
	}
	var errno syscall.Errno
	ofFile := errors.As(err, new(*fs.PathError)) || errors.As(err, new(*os.LinkError))
	return ofFile && errors.As(err, &errno) &&
		slices.Contains([]syscall.Errno{syscall.EACCES, syscall.EPERM, syscall.EROFS, syscall.ENOSPC, syscall.EDQUOT}, errno)
}
