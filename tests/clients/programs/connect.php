<?php
// Runs the PHP example of docs/start/connect.md, and writes with the function that it defines.
//
// Arguments: the library, the source of the example.

const PAUSE_US = 20_000;

function report(array $fields): void
{
    echo json_encode($fields), "\n";
}

/** Pauses between two writes. Returns true once standard input has ended. */
function inputEndsDuringPause(): bool
{
    [$readable, $none] = [[STDIN], null];
    return stream_select($readable, $none, $none, 0, PAUSE_US) > 0 && fgets(STDIN) === false;
}

eval($argv[2]);
for ($value = 1; !inputEndsDuringPause(); $value++) {
    try {
        $stored = withPrimary(fn (Redis $redis): bool => $redis->set('of-phpredis', $value));
        report($stored ? ['wrote' => $value] : ['failed' => $value, 'why' => 'SET returned false']);
    } catch (RedisException $error) {
        report(['failed' => $value, 'why' => $error->getMessage()]);
    }
}
