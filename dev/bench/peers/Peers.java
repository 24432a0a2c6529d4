// Redisson, Curator, ShedLock and Spring's JDBC lock. dev/bench/src/peers/driver.rs describes the protocol.
import com.mongodb.client.MongoClients;
import com.zaxxer.hikari.HikariDataSource;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiFunction;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.mongo.MongoLockProvider;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.retry.RetryOneTime;
import org.redisson.Redisson;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RReadWriteLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.core.io.ClassPathResource;
import org.springframework.integration.jdbc.lock.DefaultLockRepository;
import org.springframework.integration.jdbc.lock.JdbcLockRegistry;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;

public class Peers {
    /** One client of a library: runs work under the lock of a name. */
    interface Locker {
        void withLock(String name, boolean isRead, Runnable work) throws Exception;
    }

    private final Map<String, Locker> lockers = new HashMap<>();
    private final Map<Integer, RedissonClient> redissons = new HashMap<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();

    private static Locker of(Function<String, Lock> locks) {
        return ofModes((name, isRead) -> locks.apply(name));
    }

    private static Locker ofModes(BiFunction<String, Boolean, Lock> locks) {
        return (name, isRead, work) -> {
            Lock lock = locks.apply(name, isRead);
            lock.lock();
            work.run();
            lock.unlock();
        };
    }

    /** Each has 25 connections, so all loads share them: the proxy of a distant server takes 1,024. */
    private RedissonClient redisson(String address, int client) {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://" + address);
        return redissons.computeIfAbsent(client, key -> Redisson.create(config));
    }

    private static Locker redissonReadWrite(RedissonClient client) {
        return ofModes((name, isRead) -> {
            RReadWriteLock lock = client.getReadWriteLock(name);
            return isRead ? lock.readLock() : lock.writeLock();
        });
    }

    private static Locker redissonSemaphore(RedissonClient client, int limit) {
        Map<String, RPermitExpirableSemaphore> semaphores = new ConcurrentHashMap<>();
        return (name, isRead, work) -> {
            RPermitExpirableSemaphore semaphore = semaphores.computeIfAbsent(name, key -> {
                RPermitExpirableSemaphore created = client.getPermitExpirableSemaphore(key);
                created.trySetPermits(limit);
                return created;
            });
            // leasehold's default TTL.
            String permit = semaphore.acquire(30, TimeUnit.SECONDS);
            work.run();
            semaphore.release(permit);
        };
    }

    private static CuratorFramework curator(String address) {
        CuratorFramework client = CuratorFrameworkFactory.newClient(address, new RetryOneTime(1000));
        client.start();
        return client;
    }

    private static Locker ofMutexes(BiFunction<String, Boolean, InterProcessMutex> mutexes) {
        return (name, isRead, work) -> {
            InterProcessMutex mutex = mutexes.apply("/" + name, isRead);
            mutex.acquire();
            work.run();
            mutex.release();
        };
    }

    private static Locker curatorMutex(CuratorFramework client) {
        return ofMutexes((path, isRead) -> new InterProcessMutex(client, path));
    }

    private static Locker curatorReadWrite(CuratorFramework client) {
        return ofMutexes((path, isRead) -> {
            InterProcessReadWriteLock lock = new InterProcessReadWriteLock(client, path);
            return isRead ? lock.readLock() : lock.writeLock();
        });
    }

    private static Locker curatorSemaphore(CuratorFramework client, int limit) {
        return (name, isRead, work) -> {
            try (Lease permit = new InterProcessSemaphoreV2(client, "/" + name, limit).acquire()) {
                work.run();
            }
        };
    }

    private static Locker spring(String url, boolean isFirst) {
        HikariDataSource source = new HikariDataSource();
        boolean isPostgres = url.startsWith("jdbc:postgresql:");
        source.setJdbcUrl(url);
        source.setMinimumIdle(1);
        if (isFirst) {
            String schema = "org/springframework/integration/jdbc/schema-" + (isPostgres ? "postgresql" : "mysql") + ".sql";
            new ResourceDatabasePopulator(new ClassPathResource(schema)).execute(source);
        }
        DefaultLockRepository repository = new DefaultLockRepository(source);
        repository.setTransactionManager(new DataSourceTransactionManager(source));
        if (isPostgres) {
            // Otherwise every refused attempt is a failed transaction.
            repository.setInsertQuery(repository.getInsertQuery() + " ON CONFLICT DO NOTHING");
        }
        repository.afterPropertiesSet();
        repository.afterSingletonsInstantiated();
        return of(new JdbcLockRegistry(repository)::obtain);
    }

    /** With leasehold's write concern. It cannot wait for a lock, so its loads have no contention. */
    private static Locker shedLock(String address) {
        String url = "mongodb://" + address + "/?directConnection=true&w=majority&journal=true";
        MongoLockProvider provider = new MongoLockProvider(MongoClients.create(url).getDatabase("app"));
        return (name, isRead, work) -> {
            SimpleLock lock = provider.lock(new LockConfiguration(Instant.now(), name, Duration.ofSeconds(30), Duration.ZERO)).orElseThrow();
            work.run();
            lock.unlock();
        };
    }

    private Locker locker(String library, String address, int client, int limit) {
        return lockers.computeIfAbsent(library + client, key -> switch (library) {
            case "redisson" -> of(redisson(address, client)::getLock);
            case "redisson-fair" -> of(redisson(address, client)::getFairLock);
            case "redisson-rw" -> redissonReadWrite(redisson(address, client));
            case "redisson-semaphore" -> redissonSemaphore(redisson(address, client), limit);
            case "curator" -> curatorMutex(curator(address));
            case "curator-rw" -> curatorReadWrite(curator(address));
            case "curator-semaphore" -> curatorSemaphore(curator(address), limit);
            case "spring" -> spring("jdbc:postgresql://" + address + "/postgres?user=postgres", client == 0);
            case "spring-mariadb" -> spring("jdbc:mariadb://" + address + "/app?sslMode=disable&user=root", client == 0);
            case "shedlock" -> shedLock(address);
            default -> throw new IllegalArgumentException(library);
        });
    }

    private static void hold(long nanos) {
        long until = System.nanoTime() + nanos;
        while (System.nanoTime() < until) {
            LockSupport.parkNanos(until - System.nanoTime());
        }
    }

    private void round(Scanner input) throws Exception {
        String library = input.next();
        String address = input.next();
        int clients = input.nextInt();
        int tasks = input.nextInt();
        int names = input.nextInt();
        long holdNanos = input.nextLong() * 1_000;
        long lengthNanos = input.nextLong() * 1_000_000;
        int readPercent = input.nextInt();
        int limit = input.nextInt();
        long leadInNanos = input.nextLong() * 1_000_000;
        int capacity = limit > 0 ? limit : tasks;
        AtomicIntegerArray taken = new AtomicIntegerArray(names);
        AtomicLong end = new AtomicLong();
        CyclicBarrier start = new CyclicBarrier(tasks, () -> end.set(System.nanoTime() + leadInNanos + lengthNanos));
        List<Callable<Integer>> workers = new ArrayList<>();
        for (int task = 0; task < tasks; task++) {
            Locker locker = locker(library, address, task % clients, limit);
            int name = task % names;
            workers.add(() -> {
                int[] grants = {0};
                start.await();
                while (System.nanoTime() < end.get()) {
                    boolean isRead = ThreadLocalRandom.current().nextInt(100) < readPercent;
                    int weight = isRead || limit > 0 ? 1 : capacity;
                    locker.withLock(library + "-" + name, isRead, () -> {
                        if (taken.addAndGet(name, weight) > capacity) {
                            System.err.println("conflicting holders");
                            System.exit(1);
                        }
                        long left = end.get() - System.nanoTime();
                        grants[0] += left > 0 && left <= lengthNanos ? 1 : 0;
                        hold(holdNanos);
                        taken.addAndGet(name, -weight);
                    });
                }
                return grants[0];
            });
        }
        for (Future<Integer> grants : threads.invokeAll(workers)) {
            System.out.print(grants.get() + " ");
        }
        System.out.println();
    }

    public static void main(String[] args) {
        Peers peers = new Peers();
        // The libraries' threads would keep the process alive.
        try (Scanner input = new Scanner(System.in)) {
            while (input.hasNext()) {
                peers.round(input);
            }
            System.exit(0);
        } catch (Exception failure) {
            failure.printStackTrace();
            System.exit(1);
        }
    }
}
