// The load of a script that changes users.

package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
)

// addUsers gives them no password, so that no hash slows the script down.
func addUsers() {
	client := connect(settings())
	options := clientv3.UserAddOptions{NoPassword: true}
	measured(func(phase context.Context) {
		end := time.Now().Add(seconds(job.HoldS))
		each(job.Crowd, job.Crowd, func(script int) {
			for number := 0; time.Now().Before(end) && phase.Err() == nil; number++ {
				name := fmt.Sprintf("user-%d-%d", script, number)
				smallCall(phase, "new user", func(ctx context.Context) error {
					_, err := client.UserAddWithOptions(ctx, name, "", &options)
					return err
				})
			}
		})
	})
}
