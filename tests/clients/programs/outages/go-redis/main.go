package main

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

func connect(cache *redis.ClientSideCacheConfig) redis.UniversalClient {
	switch options := any(options).(type) {
	case redis.Options:
		options.ClientSideCacheConfig = cache
		return redis.NewClient(&options)
	case redis.ClusterOptions:
		options.ClientSideCacheConfig = cache
		return redis.NewClusterClient(&options)
	case redis.FailoverOptions:
		return redis.NewFailoverClient(&options)
	}
	panic("the settings have an unknown type")
}

func main() {
	ctx := context.Background()
	client := connect(nil)
	startWriters(func(key, number string) error { return client.RPush(ctx, key, number).Err() })
	go repeat("pop", func() (string, error) {
		reply, err := client.BLPop(ctx, time.Second, queue).Result()
		if err != nil {
			return "", err
		}
		return reply[1], nil
	})
	if _, isSentinel := any(options).(redis.FailoverOptions); !isSentinel {
		cached := connect(&redis.ClientSideCacheConfig{})
		go repeat("cache", func() (string, error) { return cached.Get(ctx, cachedKey).Result() })
	}
	for message := range client.Subscribe(ctx, channel).Channel() {
		fmt.Println("message", message.Payload)
	}
}
