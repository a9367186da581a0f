package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/redis/rueidis"
)

func connect() rueidis.Client {
	client, err := rueidis.NewClient(options)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func main() {
	ctx := context.Background()
	client := connect()
	startWriters(func(key, number string) error {
		return client.Do(ctx, client.B().Rpush().Key(key).Element(number).Build()).Error()
	})
	go repeat("pop", func() (string, error) {
		reply, err := client.Do(ctx, client.B().Blpop().Key(queue).Timeout(1).Build()).AsStrSlice()
		if err != nil {
			return "", err
		}
		return reply[1], nil
	})
	options.DisableCache = false
	reader := connect()
	go repeat("cache", func() (string, error) {
		return reader.DoCache(ctx, reader.B().Get().Key(cachedKey).Cache(), time.Hour).ToString()
	})
	repeat("message", func() (string, error) {
		subscribe := reader.B().Subscribe().Channel(channel).Build()
		return "", reader.Receive(ctx, subscribe, func(message rueidis.PubSubMessage) {
			fmt.Println("message", message.Message)
		})
	})
}
