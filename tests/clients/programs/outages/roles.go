// Runs the roles that outages/application.py describes.
package main

import (
	"fmt"
	"os"
	"strconv"
	"time"
)

const (
	channel   = "{b}ticks"
	cachedKey = "{b}tick"
)

var queue = "{b}" + os.Args[1] + ":queue"

func repeat(role string, attempt func() (string, error)) {
	for {
		if result, err := attempt(); err != nil {
			fmt.Printf("%s error %q\n", role, err)
		} else if result != "" {
			fmt.Println(role, result)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func startWriters(push func(key, number string) error) {
	for _, tag := range []string{"a", "b", "d"} {
		attempts := 0
		go repeat("write-"+tag, func() (string, error) {
			attempts++
			number := strconv.Itoa(attempts)
			return number, push("{"+tag+"}"+os.Args[1], number)
		})
	}
}
